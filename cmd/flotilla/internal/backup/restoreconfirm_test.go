package backup

import (
	"bytes"
	"io"
	"strings"
	"testing"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/state"
)

func TestARestoreSaysWhoGainsAndLoses(t *testing.T) {
	var on, off state.Head
	on.Auth.Enabled = true
	for _, c := range []struct {
		now   ops.AccessSummary
		saved *state.Head
		want  string
	}{
		{ops.AccessSummary{AuthOff: true}, &off, ""},
		{ops.AccessSummary{AuthOff: true}, &on, "switches Auth on"},
		{ops.AccessSummary{AuthOn: true}, &on, "work again"},
		{ops.AccessSummary{AuthOn: true}, &off, "only a password are locked out"},
		{ops.AccessSummary{AuthOn: true, Open: true}, &off, "anyone may read"},
		{ops.AccessSummary{AuthOn: true}, nil, "if the file has Auth off"},
		{ops.AccessSummary{}, nil, "only if keyspace a or the file uses"},
		{ops.AccessSummary{}, &off, "only if Auth was switched on since"},
	} {
		got := effectOfRestore(c.saved)("a", c.now)
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%+v: %q, want %q", c.now, got, c.want)
		}
	}
}

func TestARestoreThatKeepsTheUsersWarnsOnlyIfTheyMayBeUnknown(t *testing.T) {
	for now, warns := range map[ops.AccessSummary]bool{{AuthOn: true}: false, {AuthOff: true}: false, {}: true} {
		if got := effectOfKeptUsers(nil)("a", now); (got != "") != warns {
			t.Errorf("%+v: %q", now, got)
		}
	}
}

func TestPeekHeadPassesOnWhatIsNoState(t *testing.T) {
	for _, text := range []string{"", strings.Repeat("no state ", 100_000)} {
		head, whole, err := peekHead(strings.NewReader(text))
		if head != nil || err != nil {
			t.Fatal(head, err)
		}
		if got, _ := io.ReadAll(whole); !bytes.Equal(got, []byte(text)) {
			t.Errorf("%d of %d bytes are left", len(got), len(text))
		}
	}
}
