package cmdline

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"flotilla/internal/util/textutil"
	"flotilla/internal/util/yamlflags"
)

// configFile holds the settings of the file that --config names, by flag name.
//
// The file is YAML. Each key is the name of one of the command's flags, and each entry stands for
// giving that flag. Most of this file's code looks for mistakes in such a file. It builds its
// errors with Usagef, which takes a hint for the user, and returns a function that formats the
// error itself.
type configFile map[string]Setting

// readConfigFile reads the YAML file at path, whose keys must all be among flags. An empty path
// yields no settings. overridden reports whether a flag is set in a way that takes precedence over
// the file. The file's value for such a flag is skipped without being checked. If a key occurs
// twice, the last entry counts.
func readConfigFile(path string, flags []cli.Flag, overridden func(cli.Flag) bool) (configFile, error) {
	if path == "" {
		return nil, nil
	}
	text, err := textutil.ReadFile(path, yamlflags.MaxBytes)
	if err != nil {
		return nil, Usagef("check --config")("configuration file %s: %w", path, err)
	}

	entries, err := yamlflags.Parse(path, text)
	if err != nil {
		return nil, malformedFileError("configuration file %w", err)
	}

	file := configFile{}
	known := slices.DeleteFunc(flagNames(flags), func(name string) bool { return name == "config" })
	for i, e := range entries {
		at := fmt.Sprintf("%s:%d", path, e.Line)
		if !slices.Contains(known, e.Key) {
			return nil, Usagef("%s", unknownKeyHint(entries[i:], known))("configuration file %s: unknown key %q",
				at, e.Key)
		}

		f := flagNamed(flags, e.Key)
		sameKey := func(later yamlflags.Entry) bool { return later.Key == e.Key }
		if overridden(f) || slices.ContainsFunc(entries[i+1:], sameKey) {
			continue
		}

		setting, err := settingOfEntry(e, f, at)
		if err != nil {
			return nil, err
		}
		file[e.Key] = setting
	}
	return file, nil
}

// malformedFileError returns the error for a file that is not written as it should be.
func malformedFileError(format string, args ...any) error {
	errorf := Usagef("the file is YAML: one \"flag: value\" a line")
	return errorf(format, args...)
}

// settingOfEntry checks the entry e, which sets the flag f, and converts it to a Setting. at is the
// place of the entry, as FILE:LINE.
func settingOfEntry(e yamlflags.Entry, f cli.Flag, at string) (Setting, error) {
	// e.Compound says that the value is a YAML mapping, or a list of several values. Joined into
	// one text, those could pass for a value that nobody has meant.
	if e.Compound && !isList(f) {
		errorf := Usagef("%s", oneValueHint(e, f))
		return Setting{}, errorf("%s in %s: it takes one value, and not a list or mapping", e.Key, at)
	}

	// For a flag that takes a list, each item is one part of the value.
	parts, isYAMLList := []string{e.Value}, isList(f) && e.Items != nil
	if isYAMLList {
		parts = e.Items
	} else if e.Compound && isPath(f) {
		return Setting{}, malformedFileError("configuration file %s: %s: %q comes from a mapping: "+
			"give a path, or a list of paths", at, e.Key, e.Value)
	}

	if dir := misreadDataDir(e); dir != "" {
		errorf := Usagef("if it holds this node's data, move it to %s; otherwise move it elsewhere", e.Value)
		return Setting{}, errorf(
			"configuration file %s: an earlier version misread this line and kept its data in the directory %q",
			at, "./"+dir)
	}
	return Setting{
		Name:       e.Key,
		Value:      e.Value,
		Origin:     FromFile,
		Where:      e.Key + " in " + at,
		parts:      parts,
		isYAMLList: isYAMLList,
	}, nil
}

// oneValueHint returns the hint for the entry e, which has several values for the flag f. Earlier
// versions have joined them, so a node may have its data under the joined name.
func oneValueHint(e yamlflags.Entry, f cli.Flag) string {
	if isPath(f) && exists(e.Value) {
		return fmt.Sprintf("the path %[2]q exists; to keep using it, write %[1]s: %[2]q", e.Key, e.Value)
	}
	return "keep only the value that is meant now"
}

// unknownKeyHint returns the hint for entries[0], whose key is unknown. known has the valid keys.
// If the key is one of etcd's settings, the hint says what to use instead, and does the same for
// etcd's settings among the later entries.
func unknownKeyHint(entries []yamlflags.Entry, known []string) string {
	var keys []string
	for _, e := range entries {
		keys = append(keys, e.Key)
	}
	// Only the commands that run a node have nodeOnlyFlag. Such a command may have been given
	// etcd's configuration. A client command may have been given a node's.
	if slices.Contains(known, nodeOnlyFlag) {
		hint := etcdServerFlags.adviceForAll(keys, known, func(flag string) string { return flag })
		if hint != "" {
			return hint
		}
	} else if slices.Contains(keys, "data") && slices.Contains(keys, "node-id") && slices.Contains(known, "endpoints") {
		return "this is a node's file, which 'flotilla health --config' reads; here, give --endpoints h:p and --tls-dir DIR"
	}
	if s := nearest(strings.ToLower(keys[0]), known); s != "" {
		return "did you mean " + s + "?"
	}
	return "keys are the flags of the command, without dashes before them"
}

// misreadDataDir looks for a data directory that version 0.1 has created by misreading e, and
// returns its name, or "".
//
// A YAML value may begin with an indicator such as ">" or "|". Version 0.1 took the indicator for
// the value, and so kept its data in a directory with a name like ">". This version reads the real
// value. Without this check, the node would start from an empty directory after an upgrade.
func misreadDataDir(e yamlflags.Entry) string {
	// Marked says that the value has such an indicator.
	if e.Key != "data" || !e.Marked {
		return ""
	}
	// Glob fails only for a bad pattern
	if found, _ := filepath.Glob("[>|&*!]*/catalog.db"); len(found) > 0 {
		return filepath.Dir(found[0])
	}
	return ""
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
