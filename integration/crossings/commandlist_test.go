//go:build integration

package crossings

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// sendsOperations has the commands whose whole work is done by operations of package ops.
// TestEveryOperationIsInTheCrossings demands a step for each of those.
var sendsOperations = []string{
	"keyspace create", "keyspace list", "keyspace show", "keyspace get", "keyspace set", "keyspace quota",
	"aside list", "aside save", "aside discard", "keyspace set-aside", "keyspace reuse",
	"keyspace compact", "keyspace delete", "keyspace copy", "keyspace import", "keyspace access", "keyspace trust",
	"keyspace distrust", "keyspace open", "keyspace close", "keyspace suspend", "keyspace resume",
	"keyspace follow", "keyspace compare", "keyspace switch", "keyspace finish", "keyspace forget",
	"cert revoke", "cert revoked", "cert unrevoke",
	"member drain", "member replace-address", "member token", "member add", "member remove",
	"cluster get", "cluster set", "cluster dump", "cluster upgrade", "cluster confirm",
	"backup configure", "backup settle", "backup show", "backup stop", "debug bundle",
	"group transfer", "group snapshot", "group create", "group delete",
}

// stepOfCommand names the step for each other command that changes a cluster or its backup, unless
// a reader has the command's own name.
var stepOfCommand = map[string]string{
	"backup purge": "purge",
	"apply":        "declare the standby",
	"serve":        "join",
}

// commandsNotDrawn has the commands that no step carries out, by the reason.
var commandsNotDrawn = map[string][]string{
	"the checks after each step do the same": {
		"status", "health", "keyspace top", "member list", "member can-stop", "group list",
		"etcd put", "etcd get", "etcd lease grant", "etcd lease keep-alive", "kv put", "kv scan",
	},
	"it is a request of a tenant, and the tests of the etcd server and of kv judge those": {
		"etcd del", "etcd watch", "etcd lease revoke", "kv get", "kv del",
		"bench keyspaces", "bench etcd", "bench put", "bench get", "bench mixed",
	},
	"it lists the backup as each reader does, and the damages compare that list": {"backup list", "backup lives"},
	"it replays the backup as a restore does, and writes at most as a tenant; TestKeyHistory* of package backup crosses it": {
		"backup history", "backup get", "keyspace undo",
	},
	"it reads files, and touches neither a running cluster nor a backup": {
		"offline verify", "offline dump", "offline save", "snapshot inspect",
		"cert init", "cert node", "cert client", "cert token", "cert inspect",
	},
	"it prints a text of the program": {
		"explain", "version", "config print", "completion bash", "completion zsh", "completion fish",
	},
	"it runs other commands for a terminal or for Kubernetes": {
		"dev", "dev kill", "dev restart",
		"kubernetes prepare", "kubernetes recover", "kubernetes restore", "kubernetes finish", "kubernetes renew",
	},
}

// programCommands returns the commands of the reference, which is generated from the program.
func programCommands(t *testing.T) (all []string) {
	page, err := os.ReadFile("../../docs/reference/commands.md")
	if err != nil {
		t.Fatal(err)
	}
	usual, rare, _ := strings.Cut(string(page), "\n## Rare and older commands\n")
	const words = `([a-z][a-z-]*(?: [a-z][a-z-]*)*)`
	for _, found := range slices.Concat(
		regexp.MustCompile(`(?m)^#+ flotilla `+words).FindAllStringSubmatch(usual, -1),
		regexp.MustCompile("(?m)^- `"+words).FindAllStringSubmatch(rare, -1),
	) {
		all = append(all, found[1])
	}
	// A noun only leads to its commands, except for dev.
	return filtered(all, func(name string) bool {
		return name == "dev" || !slices.ContainsFunc(all, func(other string) bool {
			return strings.HasPrefix(other, name+" ")
		})
	})
}

// Some commands work on the backup or on files, or combine operations, so package ops does not show
// that they are missing.
func TestEveryCommandIsInTheCrossings(t *testing.T) {
	known := slices.Clone(sendsOperations)
	for _, commands := range commandsNotDrawn {
		known = append(known, commands...)
	}
	for command, name := range stepOfCommand {
		known = append(known, command)
		if !slices.ContainsFunc(crossingSteps(), func(s crossingStep) bool { return s.name == name }) {
			t.Errorf("%q: there is no step %q", command, name)
		}
	}

	commands := programCommands(t)
	for _, command := range commands {
		isReader := slices.ContainsFunc(allReaders, func(r *reader) bool { return r.name == command })
		if !isReader && !slices.Contains(known, command) {
			t.Errorf("%q: give it a step or a reader in TestCrossings, or a row in commandsNotDrawn", command)
		}
	}
	for _, command := range known {
		if !slices.Contains(commands, command) {
			t.Errorf("%q is no command of the program", command)
		}
	}
}
