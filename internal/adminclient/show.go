package adminclient

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
)

// PrintRows prints a JSON array of objects as a table. The columns keep the order of the fields.
func PrintRows(to io.Writer, rows []byte) error {
	w := tabwriter.NewWriter(to, 0, 8, 2, ' ', 0)
	d := json.NewDecoder(bytes.NewReader(rows))
	if _, err := d.Token(); err != nil { // the opening [
		return err
	}
	n := 0
	for ; d.More(); n++ {
		names, values, err := decodeFlatObject(d)
		if err != nil {
			return err
		}
		if n == 0 {
			fmt.Fprintln(w, strings.ToUpper(strings.Join(names, "\t")))
		}
		fmt.Fprintln(w, strings.Join(values, "\t"))
	}
	if n == 0 {
		fmt.Fprintln(w, "(0 rows)")
	}
	return w.Flush()
}

// decodeFlatObject decodes a JSON object whose values are all scalars.
func decodeFlatObject(d *json.Decoder) (names, values []string, err error) {
	if _, err := d.Token(); err != nil { // the opening {
		return nil, nil, err
	}
	for d.More() {
		name, err := d.Token()
		if err != nil {
			return nil, nil, err
		}
		value, err := d.Token()
		if err != nil {
			return nil, nil, err
		}
		names, values = append(names, escapeControls(fmt.Sprint(name))), append(values, escapeControls(fmt.Sprint(value)))
	}
	_, err = d.Token() // the closing }
	return names, values, err
}
