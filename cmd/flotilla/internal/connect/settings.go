package connect

import (
	"maps"
	"slices"
	"strings"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/shell"
)

// ShowSettings prints the settings of a cluster or a keyspace in the output format mode. args are
// the command's remaining arguments. If there is one, it is the name of the only setting to print.
func ShowSettings(sh *shell.Shell, mode string, settings map[string]string, args []string) error {
	names := slices.Sorted(maps.Keys(settings))
	if len(args) > 0 {
		name := args[0]
		value, found := settings[name]
		if !found {
			// Usagef takes the hint, and returns a function that formats the error.
			usageError := cmdline.Usagef("there are %s", strings.Join(names, ", "))
			return usageError("%.40q is no setting here", name)
		}
		return sh.Show(mode, value, map[string]string{name: value})
	}
	t := shell.NewTable("setting", "value")
	for _, name := range names {
		t.Row(name, settings[name])
	}
	return sh.Show(mode, t.String(), settings)
}

// SettingHint returns the advice that is printed after the setting name was changed. It names the
// command that shows the effect: compaction affects a keyspace's history, and for any other setting
// the advice is to watch replicas and leaders move.
func SettingHint(name string) string {
	if name == "compaction" {
		return "'keyspace show' says what history is kept"
	}
	return "'status' shows what moves"
}
