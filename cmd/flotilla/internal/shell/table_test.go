package shell

import (
	"slices"
	"strings"
	"testing"
)

func TestALongCellWidensOnlyItsOwnRow(t *testing.T) {
	long := strings.Repeat("x", 1000)
	table := NewTable("key", "n", "value")
	table.Row("größe", 1, long)
	table.Row(long, 22, "v")
	want := "KEY    N   VALUE\ngröße  1   " + long + "\n" + long + "  22  v"
	if got := table.String(); got != want {
		t.Errorf("the table is\n%s", got)
	}
}

func terminalOf(width int) *Shell { return &Shell{Terminal: true, Width: func() int { return width }} }

func TestTablesFitTheTerminal(t *testing.T) {
	table := NewTable("name", "size", "keys", "alarm", "state").MinorIfBlank("alarm").Minor("absent", "keys", "size")
	table.Row("a-long-name", "1 MiB", 100, "-", "ok")
	table.Row("(others)", "2 MiB")
	const whole = "NAME         SIZE   KEYS  ALARM  STATE\na-long-name  1 MiB  100   -      ok\n(others)     2 MiB"
	const advice = " hidden: widen the terminal to 38, or use -o json)"
	const essential = "NAME         STATE\na-long-name  ok\n(others)\n(3 columns" + advice

	for name, c := range map[string]struct {
		sh   *Shell
		want string
	}{
		"a pipe":           {&Shell{Width: func() int { return 10 }}, whole},
		"an unknown width": {terminalOf(0), whole},
		"an exact fit":     {terminalOf(38), whole},
		"a blank column goes first": {
			terminalOf(37),
			"NAME         SIZE   KEYS  STATE\na-long-name  1 MiB  100   ok\n(others)     2 MiB\n(1 column" + advice,
		},
		"then the least important": {
			terminalOf(30),
			"NAME         SIZE   STATE\na-long-name  1 MiB  ok\n(others)     2 MiB\n(2 columns" + advice,
		},
		"only the essential columns fit": {terminalOf(18), essential},
		"not even the name fits":         {terminalOf(5), essential},
	} {
		if got := c.sh.FormatTable(table); got != c.want {
			t.Errorf("%s: got\n%s\nwant\n%s", name, got, c.want)
		}
	}
}

func TestAColumnThatIsNotBlankStays(t *testing.T) {
	table := NewTable("name", "alarm").MinorIfBlank("alarm")
	table.Row("a", "-")
	table.Row("b", "NOSPACE")
	if got := terminalOf(5).FormatTable(table); got != table.String() {
		t.Errorf("the table is\n%s", got)
	}
}

func TestAColumnThatCannotFitTakesNoOthersWithIt(t *testing.T) {
	table := NewTable("node", "address", "leads").Minor("leads", "address")
	table.Row(1, strings.Repeat("x", 100), 7)
	if got, _ := terminalOf(80).FitTable(table); !slices.Equal(got, []string{"NODE  LEADS", "1     7"}) {
		t.Errorf("the lines are %q", got)
	}
}

func TestOnlyATerminalCountsDisplayWidth(t *testing.T) {
	const accented = "cafe\u0301"
	table := NewTable("key", "n").Minor("n")
	table.Row("日本語", 1)
	table.Row(accented, 2)
	if got := terminalOf(9).FormatTable(table); got != "KEY     N\n日本語  1\n"+accented+"    2" {
		t.Errorf("a terminal gets\n%s", got)
	}
	if _, note := terminalOf(8).FitTable(table); note == "" {
		t.Error("a table of 9 columns fits a terminal of 8")
	}
	if got := new(Shell).FormatTable(table); got != "KEY    N\n日本語    1\n"+accented+"  2" {
		t.Errorf("a pipe gets\n%s", got)
	}
}
