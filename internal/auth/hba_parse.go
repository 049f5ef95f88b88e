package auth

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// ParseHBA reads a file in the syntax of pg_hba.conf. Anything that the proxy cannot enforce as
// PostgreSQL would is an error that names the file and the line.
func ParseHBA(path string, files Files) (*HBA, error) {
	records, err := (&tokenizer{files: files}).readFile(path, 0)
	if err != nil {
		return nil, err
	}
	if len(records) == 0 {
		return nil, fmt.Errorf("%s contains no entries", path)
	}
	h := &HBA{Entries: make([]HBAEntry, len(records))}
	for i, r := range records {
		h.Entries[i].Position = r.position
		if err := h.Entries[i].parse(r.fields); err != nil {
			return nil, fmt.Errorf("%s: %w", r.position, err)
		}
	}
	return h, nil
}

// fieldReader is the fields of a record that have not been parsed yet.
type fieldReader [][]token

func (r *fieldReader) next(what string) ([]token, error) {
	if len(*r) == 0 {
		return nil, fmt.Errorf("the line ends before the %s", what)
	}
	field := (*r)[0]
	*r = (*r)[1:]
	return field, nil
}

// nextValue reads a field that must not be a list.
func (r *fieldReader) nextValue(what string) (token, error) {
	field, err := r.next(what)
	if err != nil {
		return token{}, err
	}
	if len(field) != 1 {
		return token{}, fmt.Errorf("the %s must be one value, not %d", what, len(field))
	}
	return field[0], nil
}

// nextNames reads a list of databases or users.
func (r *fieldReader) nextNames(what string) ([]token, error) {
	field, err := r.next(what)
	for i := 0; err == nil && i < len(field); i++ {
		err = field[i].compilePattern()
	}
	return field, err
}

var connectionTypes = []string{"local", "host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"}

func (e *HBAEntry) parse(r fieldReader) error {
	t, err := r.nextValue("connection type")
	if err != nil {
		return err
	}
	e.connectionType = t.text
	if !slices.Contains(connectionTypes, t.text) {
		return fmt.Errorf("invalid connection type %q", t.text)
	}
	if e.databases, err = r.nextNames("database"); err != nil {
		return err
	}
	if e.users, err = r.nextNames("user"); err != nil {
		return err
	}
	if e.connectionType != "local" {
		if e.address, err = parseAddress(&r); err != nil {
			return err
		}
	}
	if t, err = r.nextValue("authentication method"); err != nil {
		return err
	}
	if err := e.setMethod(Method(t.text)); err != nil {
		return err
	}
	for _, option := range slices.Concat(r...) {
		if err := e.setOption(option.text); err != nil {
			return err
		}
	}
	return nil
}

func parseAddress(r *fieldReader) (a hbaAddress, err error) {
	t, err := r.nextValue("address")
	if err != nil {
		return a, err
	}
	if t.isKeyword("all") || t.isKeyword("samehost") || t.isKeyword("samenet") {
		return hbaAddress{keyword: t.text}, nil
	}
	address, length, isCIDR := strings.Cut(t.text, "/")
	if a.ip, err = netip.ParseAddr(address); err != nil {
		return a, fmt.Errorf("%q is not an IP address, all, samehost or samenet; host names are not supported", t.text)
	}
	if isCIDR {
		ones, err := strconv.Atoi(length)
		if err != nil || ones < 0 || ones > a.ip.BitLen() {
			return a, fmt.Errorf("invalid CIDR mask in address %q", t.text)
		}
		a.mask = netmaskOfLength(ones, a.ip.BitLen())
		return a, nil
	}
	if t, err = r.nextValue("netmask"); err != nil {
		return a, err
	}
	if a.mask, err = netip.ParseAddr(t.text); err != nil || a.mask.Is4() != a.ip.Is4() {
		return a, fmt.Errorf("%q is not a netmask for %s; give a mask or write %s/%d", t.text, address, address, a.ip.BitLen())
	}
	return a, nil
}

func (e *HBAEntry) setMethod(m Method) error {
	if m == "ident" && e.connectionType == "local" {
		m = Peer
	}
	e.Method = m
	switch m {
	case Trust, Reject, SCRAM, MD5, Password:
	case Peer:
		if e.connectionType != "local" {
			return errors.New("the method peer requires the connection type local")
		}
	case Cert:
		if e.connectionType != "hostssl" {
			return errors.New("the method cert requires the connection type hostssl")
		}
	default:
		return fmt.Errorf("the authentication method %q is not supported; use trust, reject, scram-sha-256, md5, password, cert or peer", m)
	}
	return nil
}

func (e *HBAEntry) setOption(option string) error {
	name, value, ok := strings.Cut(option, "=")
	if !ok {
		return fmt.Errorf("the option %q is not of the form name=value", option)
	}
	if (name == "clientcert" || name == "clientname") && e.connectionType != "hostssl" {
		return fmt.Errorf("the option %s requires the connection type hostssl", name)
	}
	switch name {
	case "clientcert":
		e.ClientCert = ClientCert(value)
		if e.ClientCert != VerifyCA && e.ClientCert != VerifyFull {
			return fmt.Errorf("clientcert must be verify-ca or verify-full, not %q", value)
		}
		if e.Method == Cert && e.ClientCert != VerifyFull {
			return errors.New("clientcert must be verify-full with the method cert")
		}
	case "clientname":
		e.UseDN = value == "DN"
		if !e.UseDN && value != "CN" {
			return fmt.Errorf("clientname must be CN or DN, not %q", value)
		}
	case "map":
		e.Map = value
		if e.Method != Cert && e.Method != Peer {
			return errors.New("the option map requires the method cert or peer")
		}
	default:
		return fmt.Errorf("the option %q is not supported; use clientcert, clientname or map", name)
	}
	return nil
}
