package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"github.com/urfave/cli/v2"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
)

// outputFlag is -o.
func outputFlag() cli.Flag {
	return cmdline.Text("output", "", "`FORMAT` of results: table or json (table on a terminal, json elsewhere)")
}

// outputMode returns the mode asked for. The default is table on a terminal and json elsewhere.
func outputMode(asked string, sh *shell) string {
	switch {
	case asked != "":
		return asked
	case sh.terminal:
		return "table"
	}
	return "json"
}

// readOutput reads -o.
func readOutput(s *cmdline.Settings, sh *shell) string {
	formats := []string{"table", "json"}
	if s.Command == "kv get" || s.Command == "etcd get" || s.Command == "etcd lease grant" {
		formats = append(formats, "raw")
	} else if s.Command == "cluster dump" {
		formats = append(formats, "yaml")
	}
	if s.Given("output") {
		s.OneOf("output", formats...)
	}
	return outputMode(s.Text("output"), sh)
}

// printing adapts a command that has no setting to check but -o.
func (sh *shell) printing(fn func(s *cmdline.Settings, mode string) error) func(context.Context, *cmdline.Settings) error {
	return func(_ context.Context, s *cmdline.Settings) error {
		mode := readOutput(s, sh)
		if err := s.Err(); err != nil {
			return err
		}
		return fn(s, mode)
	}
}

// show prints result as JSON, or else the text said and a line feed.
func (sh *shell) show(mode, said string, result any) error {
	if mode == "json" {
		return printJSON(sh.out, result)
	}
	_, err := fmt.Fprintln(sh.out, said)
	return err
}

// errorsAsJSON reports whether err is printed as JSON. Errors follow the format of results; for serve and dev they follow the
// format of the log.
func errorsAsJSON(v cmdline.Invocation, err error, sh *shell) bool {
	said := v.Said
	if run := (*cmdline.RunError)(nil); errors.As(err, &run) {
		said = run.Settings.Text // the configuration file counts too
	}
	if v.HasFlag("log-level") && !v.HasFlag("output") { // serve and dev
		return v.HasFlag("log-format") && said("log-format") == "json"
	}
	return outputMode(said("output"), sh) == "json"
}

// printJSON writes one object and a line feed.
func printJSON(w io.Writer, v any) error {
	e := json.NewEncoder(w)
	e.SetEscapeHTML(false)
	return e.Encode(v)
}

// table sets rows in columns.
type table struct{ lines []string }

func newTable(heads ...string) *table {
	return &table{[]string{strings.ToUpper(strings.Join(heads, "\t"))}}
}

func (t *table) row(cells ...any) {
	texts := make([]string, len(cells))
	for i, c := range cells {
		texts[i] = escape.Line(fmt.Sprint(c))
	}
	t.lines = append(t.lines, strings.Join(texts, "\t"))
}

// beside appends the columns of more, which has as many rows, and returns t.
func (t *table) beside(more *table) *table {
	for i := range t.lines {
		t.lines[i] += "\t" + more.lines[i]
	}
	return t
}

func (t *table) hasRows() bool { return len(t.lines) > 1 }

func (t *table) print(out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for _, line := range t.lines {
		fmt.Fprintln(w, line)
	}
	return w.Flush()
}

// String returns the table without its last line feed.
func (t *table) String() string {
	var b strings.Builder
	_ = t.print(&b) // a Builder never fails
	return strings.TrimSuffix(b.String(), "\n")
}

// list prints ids as "1 2 3", or "-".
func list[T any](ids []T) string {
	if len(ids) == 0 {
		return "-"
	}
	return strings.Trim(fmt.Sprint(ids), "[]")
}

// columns returns the cells of a row, with the extra ones after them if wanted.
func columns[T any](wanted bool, cells []T, extra ...T) []T {
	if wanted {
		return append(cells, extra...)
	}
	return cells
}
