package cmdline

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"flotilla/internal/util/textutil"
)

// This file builds the errors for a command or flag that does not exist. Each error has a hint
// about what the user probably meant: a similar name, or our equivalent of a command or flag of
// etcd. Usagef(hint)(format, args...) makes such an error in two calls.
//
// In the methods, v is the command line as far as it was understood. v.cmd is the last command that
// was recognized, or nil if there is none. v.path() and v.cliArgs[1:] have the words that lead to
// it, such as "kv get".

// synonyms maps the names that other stores and tools use to the names of our commands.
var synonyms = map[string]string{
	"list":      "scan",
	"ls":        "scan",
	"keys":      "scan",
	"rm":        "del",
	"remove":    "del",
	"set":       "put",
	"read":      "get",
	"write":     "put",
	"start":     "serve",
	"run":       "serve",
	"server":    "serve",
	"init":      "cert",
	"verify":    "offline",
	"tenant":    "keyspace",
	"tenants":   "keyspace",
	"namespace": "keyspace",
	"node":      "member",
	"nodes":     "member",
}

// replacedCommands says what to use in place of the commands that earlier versions had.
var replacedCommands = map[string]string{
	"put":  "for a key of a keyspace: flotilla etcd put; for the plain store: flotilla kv put",
	"get":  "for a key of a keyspace: flotilla etcd get; for the plain store: flotilla kv get",
	"del":  "for a key of a keyspace: flotilla etcd del; for the plain store: flotilla kv del",
	"scan": "for the keys of a keyspace: flotilla etcd get --prefix; for the plain store: flotilla kv scan",

	"snapshot restore": "use flotilla cluster restore --from FILE; " +
		"for a snapshot of etcd: flotilla keyspace import NAME FILE",
	"backup assemble": "use flotilla cluster restore --from LOCATION, which reads the backup itself",
	"group recover":   "use flotilla cluster recover, which brings back all groups",
}

// replacedFlags says what to use in place of the flags that a command had in earlier versions.
var replacedFlags = map[string]string{
	"keyspace undo --revision": "--change N takes back what revision N did; " +
		"--to-revision N keeps what it did, and takes back all that came later",
}

// nearest returns the word in known for which given is a synonym or a typo, or "" if there is none.
func nearest(given string, known []string) string {
	if s := synonyms[given]; slices.Contains(known, s) {
		return s
	}
	return textutil.Nearest(given, known)
}

// unknownFlag returns the error for args[0], a flag that the command lacks.
func (v Invocation) unknownFlag(args []string) error {
	name, _, _ := cutFlag(args[0])
	looksNegative := len(name) > 0 && name[0] >= '0' && name[0] <= '9' // like -5
	if v.cmd.ArgsUsage != "" && looksNegative {
		// The command takes arguments, so the user probably meant a negative number.
		return Usagef("put -- before an argument that begins with a dash")("unknown flag %s", args[0])
	}
	return Usagef("%s", v.flagHint(name, args))("unknown flag %s of flotilla %s", args[0], v.path())
}

// flagHint returns the hint for the unknown flag name. args is the command line from that flag on.
// The first of these that applies is the hint:
//  1. The command used to have the flag.
//  2. The same subcommand of "flotilla etcd" has the flag.
//  3. It is a flag of etcd or etcdctl, and a table (equivalents) says what to use here instead.
//  4. It is a typo for a flag of the command.
//
// The tables come before typos, because etcd's names resemble flags with another meaning:
// --listen-client-urls is nearest to --listen, which is the port for peers.
func (v Invocation) flagHint(name string, args []string) string {
	if hint := replacedFlags[v.path()+" --"+name]; hint != "" {
		return hint
	}
	known := flagNames(v.cmd.Flags)
	if verb, isKV := strings.CutPrefix(v.path(), "kv "); isKV && etcdCommandHasFlag(v.app, verb, name) {
		return fmt.Sprintf("this command uses the plain store; for the keys of a keyspace: flotilla etcd %s --%s",
			verb, name)
	}
	if hint := v.etcdFlagAdvice(name, args, known); hint != "" {
		return hint
	}
	if s := nearest(name, known); s != "" {
		return "did you mean --" + s + "?"
	}
	return "see: flotilla " + v.path() + " --help"
}

// etcdCommandHasFlag reports whether the command "flotilla etcd VERB" exists and has the flag.
func etcdCommandHasFlag(app *cli.App, verb, flag string) bool {
	match := findCommand(app, []string{"etcd", verb})
	exists := len(match.rest) == 0
	return exists && flagNamed(match.cmd.Flags, flag) != nil
}

// etcdFlagAdvice returns a line of advice for each flag of etcd or etcdctl in args. It returns ""
// if name, the unknown flag, is not such a flag. known has the command's own flags.
func (v Invocation) etcdFlagAdvice(name string, args, known []string) string {
	isDev := v.path() == "dev"
	runsNode := isDev || slices.Contains(known, nodeOnlyFlag)
	isClient := slices.Contains(known, "endpoints")
	var table equivalents
	if runsNode {
		table = etcdServerFlags
	} else if isClient {
		topLevelCommand := v.cliArgs[1]
		table = slices.Concat(etcdctlCommandFlags[topLevelCommand], etcdctlFlags)
	}

	advice := table.adviceForAll(flagsIn(args), known, withDashes)
	if advice == "" {
		return ""
	}
	// dev may lack the flag that the advice recommends.
	if e, _ := table.find(name); isDev && !slices.Contains(known, e.flotillaFlag) {
		return advice + "\ndev has few settings; these flags are for flotilla serve"
	}
	return advice
}

// flagsIn returns the names of the flags among args.
func flagsIn(args []string) (names []string) {
	for _, arg := range args {
		if arg == "--" {
			break
		}
		name, _, _ := cutFlag(arg)
		if strings.HasPrefix(arg, "-") {
			names = append(names, name)
		}
	}
	return names
}

func withDashes(flag string) string {
	if len(flag) == 1 {
		return "-" + flag
	}
	return "--" + flag
}

// unknownCommand returns the error for words[0], which is none of commands.
func (v Invocation) unknownCommand(commands []*cli.Command, words []string) error {
	// path has the commands before the unknown word. It is clipped, so that appending to it
	// copies it.
	name, path := words[0], slices.Clip(v.cliArgs[1:])
	switch {
	case name == "watch" && (v.cmd == nil || v.cmd.Name == "kv"):
		// Only keyspaces have watches and leases. This case and the next explain that to a user who
		// has typed the word after "flotilla kv", or directly after "flotilla".
		return Usagef("use a keyspace: flotilla etcd watch KEY, and write with flotilla etcd put KEY VALUE")(
			"the keys of a keyspace can be watched, but the keys of flotilla kv cannot")
	case name == "lease" && (v.cmd == nil || v.cmd.Name == "kv"):
		return Usagef("use a keyspace: flotilla etcd lease grant TTL, and write with flotilla etcd put KEY VALUE --lease ID")(
			"the keys of a keyspace can have leases, but the keys of flotilla kv cannot")
	case strings.HasPrefix(name, "-"):
		return v.flagBeforeCommand(commands, words)
	}

	typed := strings.Join(append(path, name), " ")
	fail := func(hint string) error { return Usagef("%s", hint)("unknown command %q", typed) }
	if hint := cmp.Or(replacedCommands[typed], replacedCommands[synonyms[typed]]); hint != "" {
		return fail(hint)
	}
	if hint := etcdctlCommandAdvice(path, words); hint != "" {
		return fail(hint)
	}

	// known are the names that may be suggested for a typo. shown are the names to list if nothing
	// is similar. They leave out the rare commands, which help shows only OnRequest.
	var known, shown []string
	for _, group := range commandGroups(v.app, v.path(), commands) {
		for _, c := range group.items {
			known = append(known, c.Names()...)
			if group.Detail != OnRequest {
				shown = append(shown, c.Name)
			}
		}
	}

	if s := nearest(name, known); s != "" {
		return fail("did you mean flotilla " + strings.Join(append(path, s), " ") + "?")
	}
	return fail("commands: " + strings.Join(shown, ", "))
}

// flagBeforeCommand returns the error for words[0], a flag in the place of one of commands.
func (v Invocation) flagBeforeCommand(commands []*cli.Command, words []string) error {
	hint := "flags follow the command: flotilla COMMAND " + words[0] + " ..."
	place := "command"
	if v.cmd != nil {
		call := v.path() + " " + strings.ReplaceAll(joinedNames(commands), ", ", "|")
		hint = "flags follow the subcommand: flotilla " + call + " " + words[0] + " ..."
		place = "subcommand"
	}
	// The user may have started flotilla with the flags of an etcd server.
	if serve := v.app.Command("serve"); serve != nil && (v.cmd == nil || v.path() == "etcd") {
		answers := etcdServerFlags.adviceForAll(flagsIn(words), flagNames(serve.Flags), withDashes)
		if answers != "" {
			hint = "start a node with: flotilla serve\n" + answers
		}
	}
	return Usagef("%s", hint)("flag %s before a %s", words[0], place)
}
