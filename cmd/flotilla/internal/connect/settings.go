package connect

import (
	"maps"
	"slices"
	"strings"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/shell"
)

// ShowSettings prints all settings, or only the one that chosen names.
func ShowSettings(sh *shell.Shell, mode string, settings map[string]string, chosen []string) error {
	names := slices.Sorted(maps.Keys(settings))
	if len(chosen) > 0 {
		value, found := settings[chosen[0]]
		if !found {
			return cmdline.Usagef("there are %s", strings.Join(names, ", "))("%.40q is no setting here", chosen[0])
		}
		return sh.Show(mode, value, map[string]string{chosen[0]: value})
	}
	t := shell.NewTable("setting", "value")
	for _, name := range names {
		t.Row(name, settings[name])
	}
	return sh.Show(mode, t.String(), settings)
}

// SettingHint names the command that shows the effect of a setting.
func SettingHint(name string) string {
	if name == "compaction" {
		return "'keyspace show' says what history is kept"
	}
	return "'status' shows what moves"
}
