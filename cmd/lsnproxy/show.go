package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
)

func showCommand() *cobra.Command {
	var r Client
	asJSON := false
	cmd := &cobra.Command{
		Use:   "show [NAME]",
		Short: "Show a table of a running proxy, such as nodes, pools or clients; without a name, what there is",
		Long: `Show what SHOW NAME shows on the proxy's console: nodes, pools, clients, servers, config,
failovers and more. Without a name it lists them. The console need not be switched on.`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			name := "help"
			if len(args) > 0 {
				name = strings.ToLower(args[0])
			}
			var rows json.RawMessage
			if err := r.Call(http.MethodGet, "/show/"+url.PathEscape(name), &rows); err != nil {
				return err
			}
			if asJSON {
				_, err := cmd.OutOrStdout().Write(append(rows, '\n'))
				return err
			}
			return PrintRows(cmd.OutOrStdout(), rows)
		},
	}
	addClientFlags(cmd, &r)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print it as JSON")
	return cmd
}

// PrintRows prints a list of objects as a table, with the columns in the order in which they
// come.
func PrintRows(to io.Writer, rows []byte) error {
	w := tabwriter.NewWriter(to, 0, 8, 2, ' ', 0)
	d := json.NewDecoder(bytes.NewReader(rows))
	if _, err := d.Token(); err != nil { // [
		return err
	}
	n := 0
	for ; d.More(); n++ {
		names, values, err := object(d)
		if err != nil {
			return err
		}
		if n == 0 {
			fmt.Fprintln(w, strings.ToUpper(strings.Join(names, "\t")))
		}
		fmt.Fprintln(w, strings.Join(values, "\t"))
	}
	if n == 0 {
		fmt.Fprintln(w, "nothing to show")
	}
	return w.Flush()
}

// object reads one whose values are not composed.
func object(d *json.Decoder) (names, values []string, err error) {
	if _, err := d.Token(); err != nil { // {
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
		names, values = append(names, fmt.Sprint(name)), append(values, fmt.Sprint(value))
	}
	_, err = d.Token() // }
	return names, values, err
}
