package connect

import (
	"maps"
	"slices"
	"strings"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/tenant/settings"
)

// ShowSettings prints the settings of a cluster or a keyspace in the output format mode. args are
// the command's remaining arguments. If there is one, it is the name of the only setting to print.
func ShowSettings(sh *shell.Shell, mode string, values map[string]string, args []string) error {
	names := slices.Sorted(maps.Keys(values))
	if len(args) > 0 {
		name := args[0]
		value, found := values[name]
		if !found {
			// Usagef takes the hint, and returns a function that formats the error.
			usageError := cmdline.Usagef("there are %s", strings.Join(names, ", "))
			return usageError("%.40q is no setting here", name)
		}
		return sh.Show(mode, value, map[string]string{name: value})
	}
	t := shell.NewTable("setting", "value")
	for _, name := range names {
		t.Row(name, values[name])
	}
	return sh.Show(mode, t.String(), values)
}

// SettingHint returns the end of the sentence that is printed after the setting name was changed.
// It names the command that shows the effect, and is empty if there is none.
func SettingHint(name string) string {
	if s := settings.Anywhere.Find(name); s != nil && s.Hint != "" {
		return "; " + s.Hint
	}
	return ""
}
