package dryrun

import (
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/host/steward"
	"flotilla/raft/wire"
)

func TestASettingThatIsOnOrOffTakesEverySpellingOfAToggle(t *testing.T) {
	v := &catalog.View{}
	v.Upgraded, v.Finalized = true, level.Top
	for _, c := range []struct {
		group             wire.GroupID
		name, value, want string
	}{
		{0, "detours", "0", "off"},
		{0, "detours", "n", "off"},
		{0, "detours", "1", "on"},
		{1, "audit-writes", "1", "on"},
		{0, "replace-after", "false", "off"},
		{0, "replace-after", "0", ""}, // it may mean "at once"
		{0, "detours", "2", ""},
	} {
		got := ""
		g, err := try(v, catalog.Group{ID: c.group}, ops.Setting{Name: c.name, Value: c.value})
		if err == nil {
			got = steward.SettingsOf(v, &g)[c.name]
		}
		if got != c.want {
			t.Errorf("%s: %s gives %q and the error %v, want %q", c.name, c.value, got, err, c.want)
		}
	}
}
