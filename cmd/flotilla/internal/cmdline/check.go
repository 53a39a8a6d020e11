package cmdline

import (
	"errors"
	"os"
	"slices"
	"strings"
	"unicode"

	"github.com/urfave/cli/v2"
)

// This file has the checks that every value gets before a command runs, whatever its origin. They
// catch the mistakes that would otherwise pass for a valid value.

// mayBeBlank lists the flags without a default whose blank value is left to the command. Going
// without one of them drops no condition and no protection. Some are emptied on purpose, as with
// --initial-cluster "" against a list in the node's file.
var mayBeBlank = []string{
	"advertise", "etcd-advertise", "etcd-listen", "etcd-unsafe-host", "etcd-port", "etcd-ca", "tls-dir",
	"initial-cluster", "join", "join-token-file", "start-empty", "leave-closed",
	"credentials", "identity", "s3-region", "cluster", "host", "keyspaces", "quota", "confirm", "output",
	"connections", "keys", "metrics", "rate", "watches",
}

// emptyVariableIsUnset lists further flags whose variable may be empty. They describe a machine or
// a container, which often cannot remove a variable. The Helm chart empties the image's
// FLOTILLA_DATA, and Kubernetes gives an empty FLOTILLA_ZONE to a pod that has no zone.
var emptyVariableIsUnset = []string{"config", "data", "zone", "endpoints", "etcd-endpoints", "filename"}

// protections lists the toggles and the flags with a default that give up a protection when they
// fall back to it.
var protections = []string{
	"dry-run", "read-only", "revoke", "etcd-tls", "http-tls", "etcd-log-no-keys", "cut-off-after", "missing-only",
}

// check records an error if x, the setting of f, is blank or a mistaken path.
func (s *Settings) check(f cli.Flag, x Setting) {
	_, isToggle := f.(*cli.BoolFlag)
	isOptional := !isToggle && describeFlag(f).defaultValue == ""
	// A blank value usually comes from an unset variable in a script or a template. Read as absent,
	// it would turn a conditional write into a plain one, or start a node without its audit log.
	if (isOptional && !slices.Contains(mayBeBlank, x.Name)) || slices.Contains(protections, x.Name) {
		if where := blankSource(x); where != "" {
			s.Refuse("%s is blank: give a value, or leave it out", where)
			return
		}
	}
	for _, path := range pathsIn(f, x) {
		if err := checkPath(path); err != nil {
			s.Invalid(x, "%q %v", path, err)
		}
	}
}

// blankSource returns the flag, the variable or the line of the file that leaves x or one of its
// parts blank. It returns "" if there is none.
func blankSource(x Setting) string {
	if slices.ContainsFunc(x.parts, func(part string) bool { return strings.TrimSpace(part) == "" }) {
		return x.Where
	}
	// valueOf passes over an empty variable. That is harmless if the file has a value.
	_, hasVariable := os.LookupEnv(EnvName(x.Name))
	if hasVariable && x.Origin == FromDefault && !slices.Contains(emptyVariableIsUnset, x.Name) {
		return EnvName(x.Name)
	}
	return ""
}

// pathsIn returns the paths that were given for f. It counts a LOCATION, which may be a directory,
// and a PATH on other machines, although the shell completes neither.
func pathsIn(f cli.Flag, x Setting) (paths []string) {
	placeholder := describeFlag(f).placeholder
	switch {
	case isPath(f) && isList(f):
		paths = x.paths()
	case isPath(f) || placeholder == "LOCATION" || placeholder == "PATH":
		paths = []string{x.Value}
	}
	return paths
}

// checkPath refuses a path that is probably a mistake, unless it exists. Any text is a valid path,
// so no later check would catch it. "docker run --env-file", for example, keeps the quotes around a
// value, and a shell keeps the CR of a Windows line end.
func checkPath(path string) error {
	switch {
	case exists(path):
		return nil
	case strings.IndexAny(path, "~$") == 0 || strings.Contains(path, "${"):
		return errors.New("is not expanded as in a shell: write the path out")
	case strings.IndexAny(path, `"'“”„‘’`) == 0:
		return errors.New("begins with a quote, which would become part of the path: remove the quotes")
	case strings.ContainsFunc(path, invisible) || strings.TrimSpace(path) != path:
		return errors.New("has a line break, an invisible character or a leading or trailing space")
	}
	return nil
}

// invisible reports whether r is a control or format character, such as a zero-width space.
func invisible(r rune) bool { return unicode.In(r, unicode.Cc, unicode.Cf) }
