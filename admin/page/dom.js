// DOM helpers. They update elements in place, and only when a value has changed, so that screen
// readers are not interrupted and selected text stays selected. They never set HTML, because
// names come from clients and servers.

const byId = (id) => document.getElementById(id);

function createElement(tag, parent, className) {
  const svg = ['svg', 'path'].includes(tag);
  const element = svg ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
  if (className) element.setAttribute('class', className);
  parent?.append(element);
  return element;
}

function setText(element, text) {
  text = text ?? '';
  if (element.textContent !== text) element.textContent = text;
}

function setVisible(element, visible) {
  if (element.hidden === visible) element.hidden = !visible;
}

function setClass(element, className) {
  if (element.getAttribute('class') !== className) element.setAttribute('class', className);
}

// renderList gives parent one child per item. create adds a missing child, and fill updates a child.
function renderList(parent, items, create, fill) {
  while (parent.children.length > items.length) parent.lastElementChild.remove();
  items.forEach((item, i) => fill(parent.children[i] ?? create(parent), item));
}

// renderTable fills a table element. columns holds the headings; a leading # marks a numeric column.
function renderTable(element, columns, rows) {
  if (!element.tHead) element.createTHead().insertRow();
  if (!element.tBodies.length) element.createTBody();
  const numeric = (i) => (columns[i].startsWith('#') ? 'number' : '');
  renderList(element.tHead.rows[0], columns, (row) => createElement('th', row), (cell, title) => {
    setText(cell, title.replace('#', ''));
    setClass(cell, numeric(cell.cellIndex));
  });
  renderList(element.tBodies[0], rows, (body) => createElement('tr', body), (row, values) => {
    renderList(row, values, (into) => createElement('td', into), (cell, value) => {
      setText(cell, String(value));
      setClass(cell, numeric(cell.cellIndex));
    });
  });
}
