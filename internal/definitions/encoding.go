package definitions

import (
	"context"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// Catalogs and relation maps hold names in UTF-8, which nearly all clients use. If the server
// converted the results, one character without an equivalent would fail the whole load. So results
// arrive in the database's encoding, and their non-ASCII parts are converted separately. A part that
// cannot be converted stays as it is: no UTF-8 client can name it.

// newUTF8QueryFunc returns a function that runs queries on line, with their text and results in
// UTF-8 as far as possible.
func newUTF8QueryFunc(ctx context.Context, line *backend.Line) queryFunc {
	query := func(sql string) ([][]string, error) { return line.Ask(ctx, sql) }
	encoding := line.ServerEncoding()
	if encoding == "UTF8" || encoding == "SQL_ASCII" { // the server would not convert these either
		return query
	}
	return func(sql string) ([][]string, error) {
		text := [][]string{{sql}}
		if err := convertValues(query, text, "UTF8", encoding); err != nil {
			return nil, err
		}
		rows, err := query(text[0][0])
		if err != nil {
			return nil, err
		}
		return rows, convertValues(query, rows, encoding, "UTF8")
	}
}

// convertValues converts the values in rows from one server encoding to another.
func convertValues(query queryFunc, rows [][]string, from, to string) error {
	converted := make(map[string]string)
	var parts []string
	// In a single-byte encoding each byte is a part, so that at most 128 of them can fail.
	bytewise := from != "UTF8" && from != "MULE_INTERNAL" && !strings.HasPrefix(from, "EUC_")
	replaceNonASCII(rows, bytewise, func(part string) string {
		if _, seen := converted[part]; !seen {
			converted[part], parts = part, append(parts, part)
		}
		return part
	})
	for batch := range slices.Chunk(parts, 1000) {
		if err := convertParts(query, batch, from, to, converted); err != nil {
			return err
		}
	}
	replaceNonASCII(rows, bytewise, func(part string) string { return converted[part] })
	return nil
}

// convertParts stores the conversion of each part that has one. It finds the others by bisection.
func convertParts(query queryFunc, parts []string, from, to string, converted map[string]string) error {
	coded := make([]string, len(parts))
	for i, part := range parts {
		coded[i] = hex.EncodeToString([]byte(part))
	}
	rows, err := query("SELECT encode(convert(decode(part, 'hex'), '" + from + "', '" + to + "'), 'hex') FROM string_to_table('" +
		strings.Join(coded, " ") + "', ' ') WITH ORDINALITY AS parts(part, i) ORDER BY i")
	switch {
	case err != nil && backend.ErrorOf(err).Code == sqlstate.UndefinedFunction: // MULE_INTERNAL has no conversion to UTF-8
		return nil
	case isEncodingError(err) && len(parts) == 1:
		return nil
	case isEncodingError(err):
		if err := convertParts(query, parts[:len(parts)/2], from, to, converted); err != nil {
			return err
		}
		return convertParts(query, parts[len(parts)/2:], from, to, converted)
	case err != nil:
		return err
	case len(rows) != len(parts):
		return errors.New("unexpected result of an encoding conversion")
	}
	for i, row := range rows {
		value, err := hex.DecodeString(strings.Join(row, ""))
		if err != nil {
			return err
		}
		converted[parts[i]] = string(value)
	}
	return nil
}

// replaceNonASCII replaces each longest sequence of non-ASCII bytes in the values of rows. Such a
// sequence consists of whole characters, because no server encoding uses ASCII bytes within one. If
// bytewise is set, it replaces each such byte instead.
func replaceNonASCII(rows [][]string, bytewise bool, replace func(part string) string) {
	for _, row := range rows {
		for column, value := range row {
			var result []byte
			copied := 0
			for i := 0; i < len(value); {
				start := i
				if i++; value[start] < utf8.RuneSelf {
					continue
				}
				for !bytewise && i < len(value) && value[i] >= utf8.RuneSelf {
					i++
				}
				result = append(append(result, value[copied:start]...), replace(value[start:i])...)
				copied = i
			}
			if copied > 0 {
				row[column] = string(append(result, value[copied:]...))
			}
		}
	}
}

// isValidUTF8 reports whether all values in rows are valid UTF-8.
func isValidUTF8(rows [][]string) bool {
	return !slices.ContainsFunc(rows, func(row []string) bool {
		return slices.ContainsFunc(row, func(value string) bool { return !utf8.ValidString(value) })
	})
}
