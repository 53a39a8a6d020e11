package shell

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/raft/wire"
)

// OutputFlag returns the flag --output, or -o, which chooses the format of a command's result. That
// format is called the mode in this package. Results go to sh.Out (stdout), and notes to sh.Err
// (stderr).
func OutputFlag() cli.Flag {
	return cmdline.Text("output", "", "`FORMAT` of results: table or json (table on a terminal, json elsewhere)")
}

// OutputMode returns asked, unless it is empty. The default is "table" on a terminal and "json"
// elsewhere.
func OutputMode(asked string, sh *Shell) string {
	switch {
	case asked != "":
		return asked
	case sh.Terminal:
		return "table"
	}
	return "json"
}

// ReadOutput returns the mode that --output selects. A mode that the command does not support is
// recorded as an error in s.
func ReadOutput(s *cmdline.Settings, sh *Shell) string {
	formats := []string{"table", "json"}
	if slices.Contains([]string{"kv get", "etcd get", "etcd lease grant", "backup get"}, s.Command) {
		formats = append(formats, "raw")
	} else if s.Command == "cluster dump" {
		formats = append(formats, "yaml")
	}
	if s.Given("output") {
		s.OneOf("output", formats...)
	}
	return OutputMode(s.Text("output"), sh)
}

// Printing turns fn into the action of a command whose only flag to check is --output. The action
// returns any errors in the command line, and otherwise calls fn with the mode.
func (sh *Shell) Printing(
	fn func(sh *Shell, s *cmdline.Settings, mode string) error,
) func(context.Context, *cmdline.Settings) error {
	return func(_ context.Context, s *cmdline.Settings) error {
		mode := ReadOutput(s, sh)
		if err := s.Err(); err != nil {
			return err
		}
		return fn(sh, s, mode)
	}
}

// Show prints result as JSON if mode is "json". Otherwise it prints message and a line feed.
func (sh *Shell) Show(mode, message string, result any) error {
	if mode == "json" {
		return PrintJSON(sh.Out, result)
	}
	_, err := fmt.Fprintln(sh.Out, message)
	return err
}

// PrintJSON writes v as one line of JSON.
func PrintJSON(w io.Writer, v any) error {
	e := json.NewEncoder(w)
	e.SetEscapeHTML(false)
	return e.Encode(v)
}

// FormatList returns ids as "1 2 3", or "-" if there are none.
func FormatList[T any](ids []T) string {
	if len(ids) == 0 {
		return "-"
	}
	return strings.Trim(fmt.Sprint(ids), "[]")
}

// Columns returns cells, followed by extra if wanted is true. It is for tables with optional
// columns.
func Columns[T any](wanted bool, cells []T, extra ...T) []T {
	if wanted {
		return append(cells, extra...)
	}
	return cells
}

// PrintRows prints each of rows as a line of JSON if mode is "json". Otherwise it prints the
// table t.
func PrintRows[T any](sh *Shell, mode string, rows []T, t *Table) error {
	if mode != "json" {
		return sh.PrintTable(t)
	}
	for _, r := range rows {
		if err := PrintJSON(sh.Out, r); err != nil {
			return err
		}
	}
	return nil
}

// OrDash returns s, or "-" if it is empty.
func OrDash(s string) string { return cmp.Or(s, "-") }

// PrintNotes prints each note on stderr.
func (sh *Shell) PrintNotes(notes []string) {
	for _, note := range notes {
		fmt.Fprintln(sh.Err, "flotilla:", note)
	}
}

// GroupLabel returns "7", or "7 (team-a)" for a keyspace.
func GroupLabel(id wire.GroupID, keyspace string) string {
	if keyspace == "" {
		return id.String()
	}
	return fmt.Sprintf("%d (%s)", id, keyspace)
}
