package shell

import (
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
