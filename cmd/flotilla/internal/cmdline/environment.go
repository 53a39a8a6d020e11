package cmdline

import (
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"flotilla/internal/util/textutil"
)

const envPrefix = "FLOTILLA_"

// EnvName returns the environment variable of a flag, such as FLOTILLA_NODE_ID for node-id.
func EnvName(flag string) string {
	return envPrefix + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// dangerous lists the boolean flags that override a safety check or give up data. An environment
// variable cannot turn them on, because it would stay set for later commands that it was not
// meant for.
var dangerous = []string{
	"force", "unsafe-force", "yes", "accept-loss", "accept-empty", "committed-only", "prefix", "unencrypted",
	"partial", "stale", "finalize", "accept-unchecked",
	"earlier", "data-only", "gone", "renumber", "move-clients", "source-lost", "ignore-writers", "compact",
	"without-backup", "lost-disk", "all", "no-home",
	"resume-backup", "not-a-drill", "other-tenant", "keep-certificates", "saved-users",
	"skip-leased", "other-encryption-key",
}

// Inherited reports whether the setting x comes from the environment, or from a configuration file
// that the environment names. Such a value was not chosen for this particular command.
func (s *Settings) Inherited(x Setting) bool {
	return x.Origin == FromEnv || (x.Origin == FromFile && s.Find("config").Origin == FromEnv)
}

// foreignVariable matches the entries NAME=VALUE that only look like settings, and so deserve no
// warning. They are the variables of scripts/cluster.sh, and those that Kubernetes sets for a
// service, such as FLOTILLA_SERVICE_HOST for a service named flotilla.
var foreignVariable = regexp.MustCompile(`^FLOTILLA_(CLUSTER_DIR|BIN)=|_SERVICE_(HOST|PORT\w*)=|_PORT_\d+_(TCP|UDP)|_PORT=(tcp|udp)://`)

// etcdVariableWarnings returns a warning for each variable that would configure an etcd server,
// with advice on what to use instead. Such variables are left over when a container's etcd image is
// replaced by flotilla's. etcdServerFlags is the table of etcd's flags and their equivalents.
func etcdVariableWarnings(environ []string) (warnings []string) {
	for _, entry := range environ {
		name, value, _ := strings.Cut(entry, "=")
		rest, theirs := strings.CutPrefix(name, "ETCD_")
		if !theirs || value == "" || foreignVariable.MatchString(entry) {
			continue
		}
		if e, found := etcdServerFlags.find(strings.ToLower(strings.ReplaceAll(rest, "_", "-"))); found {
			warnings = append(warnings, name+" is etcd's variable and is ignored: "+e.advice(EnvName))
		}
	}
	return warnings
}

// strayVariableWarnings returns a warning for each FLOTILLA_ variable that no command reads. Unless
// all is set, it warns only of those that look like a misspelled flag, because users' scripts may
// have FLOTILLA_ variables of their own.
func strayVariableWarnings(app *cli.App, environ []string, all bool) (warnings []string) {
	var known []string
	EachCommand(app.Commands, func(_ string, c *cli.Command) {
		known = append(known, flagNames(c.Flags)...)
	})
	for _, entry := range environ {
		name, value, _ := strings.Cut(entry, "=")
		rest, ours := strings.CutPrefix(strings.ToUpper(name), envPrefix)
		flag := strings.ToLower(strings.ReplaceAll(rest, "_", "-"))
		if !ours || value == "" {
			continue
		}
		isSetting := slices.Contains(known, flag) && name == EnvName(flag)
		if isSetting || foreignVariable.MatchString(entry) {
			continue
		}
		warning := name + " is not a setting and is ignored"
		// Suggest the most similar flag, unless it is a dangerous one, which the environment cannot
		// turn on.
		if meant := textutil.Nearest(flag, known); meant != "" && !slices.Contains(dangerous, meant) {
			warnings = append(warnings, warning+": did you mean "+EnvName(meant)+"?")
		} else if all {
			warnings = append(warnings, warning)
		}
	}
	return warnings
}
