//go:build integration

package crossings

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
)

// raceState is all that the commands of a race can change. They concern one name, and the members.
type raceState struct {
	exists, suspended, open, audits, quota bool
	// unfinished says that the name is held for a command that will fail. No race may end so.
	unfinished bool
	// others is the ruling on a new tenant, while the name is free. ofSource says that the name's
	// tenant, or its last one, is that of the source. Only the commands' outcomes show these two.
	others   ruling
	ofSource bool
	// keys has a letter for each key of the keyspace. It is empty for a standby, whose keys are
	// those of its source. replaced has the keys of each keyspace that a restore has set aside, and
	// copied those of the copy, in parentheses.
	keys, replaced, copied string

	follows, switched bool
	sourceKeys        string
	sourceFenced      bool

	// members has three that run, and last the newcomer, which never does.
	members [4]catalog.NodeState
	// address is the newcomer's, while it is listed.
	address string
}

const (
	newcomer  = 3
	raceQuota = 777 << 20
)

// byItself returns the states that follow from s without a command.
func (s raceState) byItself() (all []raceState) {
	if s.others == eitherWay {
		next := s
		next.others = mustRefuse
		all = append(all, next)
	}
	for i, member := range s.members {
		if member == catalog.NodeLeaving {
			next := s
			next.members[i] = catalog.NodeRemoved
			all = append(all, next)
		}
	}
	return all
}

// visible returns the part of s that a race observes.
func (s raceState) visible() raceState {
	s.others, s.ofSource = mustPass, false
	return s
}

// raceCommand is a command, and its specification.
type raceCommand struct {
	name string
	span span
	// apply reports whether the command may succeed in a state. If so, it changes the state as the
	// manual says.
	apply func(*raceState) bool
	// give runs beside the test's goroutine, so it must not use the model.
	give func(context.Context, *race, *client.Client) error

	// hasOtherRefusals says that the command may also be refused for what raceState leaves out.
	hasOtherRefusals bool
	// holdsName says that the command has its name from the start, so that it can be deleted before
	// it ends.
	holdsName bool
	// deletes and replaces say what the command does to a keyspace that has the name.
	deletes, replaces bool
}

// The commands of each kind of race. One that is listed twice is drawn twice as often.
var (
	forKeyspaces = []string{
		"restore", "restore", "restore", "restore a state", "restore a state", "create", "create", "import",
		"copy to", "copy from", "delete", "delete", "delete --unsafe-force", "suspend", "resume", "open", "set",
		"quota", "quota", "put", "put", "reuse", "reuse", "reuse",
	}
	forMembers = []string{
		"add", "add elsewhere", "replace-address", "remove the newcomer", "remove the newcomer --unsafe-force",
		"drain 0", "drain 1", "drain 2", "undrain 0", "undrain 1", "remove 0", "remove 1", "restore", "import",
		"delete",
	}
	forLinks = []string{
		"follow", "follow", "switch", "switch", "switch", "switch --source-lost", "finish", "finish --force",
		"delete", "restore", "restore", "create", "suspend", "quota", "put", "put at the source",
		"put at the source", "reuse",
	}
)

func raceCommandCalled(name string) raceCommand {
	all := slices.Concat(keyspaceCommands(), memberCommands(), linkCommands())
	i := slices.IndexFunc(all, func(c raceCommand) bool { return c.name == name })
	if i < 0 {
		panic("no race has the command " + name)
	}
	return all[i]
}

// ifExists returns the specification of a command that needs the keyspace.
func ifExists(change func(*raceState)) func(*raceState) bool {
	return func(s *raceState) bool {
		if !s.exists {
			return false
		}
		change(s)
		return true
	}
}

// ifFree returns the specification of a command that makes a keyspace with these keys.
func ifFree(keys string) func(*raceState) bool {
	return func(s *raceState) bool {
		if s.exists || s.others == mustRefuse {
			return false
		}
		s.exists, s.keys, s.ofSource = true, keys, false
		return true
	}
}

func withLetter(keys, letter string) string {
	return strings.Join(slices.Compact(slices.Sorted(strings.SplitSeq(keys+letter, ""))), "")
}

func withKeyspace(list, keys string) string {
	return strings.Join(slices.Sorted(strings.FieldsSeq(list+" ("+keys+")")), " ")
}

func keyspaceCommands() []raceCommand {
	return []raceCommand{
		restoreCommand("restore", "a", false),
		restoreCommand("restore a state", "b", true),
		deleteCommand("delete", (*client.Client).DeleteKeyspace),
		deleteCommand("delete --unsafe-force", (*client.Client).ForceDeleteKeyspace),
		suspendCommand("suspend", true),
		suspendCommand("resume", false),
		{
			name: "create", span: brief, apply: ifFree(""),
			give: func(ctx context.Context, r *race, c *client.Client) error {
				return errOf(c.CreateKeyspace(ctx, r.name))
			},
		},
		{
			name: "reuse", span: brief,
			apply: func(s *raceState) bool {
				s.others = mustPass
				return !s.exists
			},
			give: func(ctx context.Context, r *race, c *client.Client) error {
				return c.ReuseKeyspaceName(ctx, r.name, client.ReuseOptions{KeepCertificates: true})
			},
		},
		{
			name: "import", span: lengthy, apply: ifFree("b"), holdsName: true,
			give: func(ctx context.Context, r *race, c *client.Client) error {
				return errOf(c.ImportKeyspace(ctx, r.name, bytes.NewReader(r.exports["b"]), 0))
			},
		},
		{
			name: "copy to", span: lengthy, apply: ifFree("a"), holdsName: true,
			give: func(ctx context.Context, r *race, c *client.Client) error {
				return errOf(c.CopyKeyspace(ctx, originalOf("a"), r.name, 0))
			},
		},
		{
			name: "copy from", span: lengthy,
			apply: func(s *raceState) bool {
				if !s.exists || s.copied != "" {
					return false
				}
				s.copied = withKeyspace("", s.keys)
				return true
			},
			give: func(ctx context.Context, r *race, c *client.Client) error {
				return errOf(c.CopyKeyspace(ctx, r.name, r.copyName(), 0))
			},
		},
		{
			name: "open", span: brief, apply: ifExists(func(s *raceState) { s.open = true }),
			give: func(ctx context.Context, r *race, c *client.Client) error {
				return c.SetKeyspaceOpen(ctx, r.name, true)
			},
		},
		{
			name: "set", span: brief, apply: ifExists(func(s *raceState) { s.audits = true }),
			give: func(ctx context.Context, r *race, c *client.Client) error {
				return c.SetKeyspace(ctx, r.name, "audit-writes", "on")
			},
		},
		{
			name: "quota", span: brief, apply: ifExists(func(s *raceState) { s.quota = true }),
			give: func(ctx context.Context, r *race, c *client.Client) error {
				return c.SetKeyspaceQuota(ctx, r.name, raceQuota)
			},
		},
		// A node learns of a suspension a moment after it was acknowledged, so a put may pass one.
		{
			name: "put", span: brief,
			apply: func(s *raceState) bool {
				s.keys = withLetter(s.keys, "p")
				return s.exists && !s.follows
			},
			give: func(ctx context.Context, r *race, _ *client.Client) error { return putLetter(ctx, r.here, "p") },
		},
	}
}

// restoreCommand replaces the keyspace by one with a single key. A state brings its own quota, and
// an export keeps that of the keyspace. An export names its tenant, so it is restored with
// --other-tenant, which also takes a reserved name.
func restoreCommand(name, letter string, isState bool) raceCommand {
	return raceCommand{
		name: name, span: lengthy, replaces: true,
		apply: func(s *raceState) bool {
			if s.follows || s.unfinished {
				return false
			}
			if !s.exists {
				if !isState {
					s.others = mustPass
				}
				return ifFree(letter)(s)
			}
			s.replaced = withKeyspace(s.replaced, s.keys)
			s.keys, s.quota = letter, s.quota && !isState
			return true
		},
		give: func(ctx context.Context, r *race, c *client.Client) error {
			file, options := r.states[letter], client.RestoreOptions{Replace: true, State: isState}
			if !isState {
				file, options.Provenance = r.exports[letter], &catalog.Provenance{OtherTenant: true}
			}
			restored, err := c.RestoreKeyspace(ctx, r.name, bytes.NewReader(file), options)
			if strings.Contains(strings.Join(restored.Notes, "\n"), "no majority of the replaced keyspace") {
				r.warnedOfSilence.Store(true)
			}
			return err
		},
	}
}

func deleteCommand(name string, call func(*client.Client, context.Context, string) error) raceCommand {
	return raceCommand{
		name: name, span: brief, deletes: true,
		apply: ifExists(func(s *raceState) {
			s.others = mustRefuse
			if s.unfinished { // it may not have become a keyspace yet
				s.others = eitherWay
			}
			s.exists, s.unfinished, s.keys = false, false, ""
			s.suspended, s.open, s.audits, s.quota = false, false, false, false
			s.follows, s.switched = false, false
		}),
		give: func(ctx context.Context, r *race, c *client.Client) error { return call(c, ctx, r.name) },
	}
}

func suspendCommand(name string, suspended bool) raceCommand {
	return raceCommand{
		name: name, span: brief, apply: ifExists(func(s *raceState) { s.suspended = suspended }),
		give: func(ctx context.Context, r *race, c *client.Client) error {
			return c.SetKeyspaceSuspended(ctx, r.name, suspended)
		},
	}
}

func memberCommands() []raceCommand {
	moved := unusedAddress(903)
	all := []raceCommand{
		AddCommand("add", unusedAddress(901)),
		AddCommand("add elsewhere", unusedAddress(902)),
		{
			name: "replace-address", span: brief,
			apply: func(s *raceState) bool {
				s.address = moved
				return s.members[newcomer] == catalog.NodeListed
			},
			give: func(ctx context.Context, r *race, c *client.Client) error {
				return c.MoveNode(ctx, r.members[newcomer], moved)
			},
		},
		memberCommand("remove the newcomer", newcomer, (*client.Client).RemoveNode, removeNewcomer),
		memberCommand("remove the newcomer --unsafe-force", newcomer, (*client.Client).ForceRemoveNode, removeNewcomer),
	}
	for i := range newcomer {
		removal := memberCommand(fmt.Sprint("remove ", i), i, (*client.Client).RemoveNode, removeRunning)
		removal.span, removal.hasOtherRefusals = lengthy, true // it counts the voters of each group
		all = append(all,
			removal,
			memberCommand(fmt.Sprint("drain ", i), i, (*client.Client).DrainNode, drain),
			memberCommand(fmt.Sprint("undrain ", i), i, (*client.Client).UndrainNode, undrain),
		)
	}
	return all
}

func AddCommand(name, address string) raceCommand {
	return raceCommand{
		name: name, span: brief,
		apply: func(s *raceState) bool {
			if s.members[newcomer] == 0 {
				s.members[newcomer], s.address = catalog.NodeListed, address
			}
			return s.address == address
		},
		give: func(ctx context.Context, r *race, c *client.Client) error {
			return c.AddNode(ctx, r.members[newcomer], address)
		},
	}
}

func memberCommand(
	name string,
	member int,
	call func(*client.Client, context.Context, flotilla.NodeID) error,
	apply func(*raceState, int) bool,
) raceCommand {
	return raceCommand{
		name: name, span: brief,
		apply: func(s *raceState) bool { return apply(s, member) },
		give:  func(ctx context.Context, r *race, c *client.Client) error { return call(c, ctx, r.members[member]) },
	}
}

func removeNewcomer(s *raceState, i int) bool {
	known := s.members[i] != 0
	s.members[i], s.address = catalog.NodeRemoved, ""
	return known
}

func removeRunning(s *raceState, i int) bool {
	if s.members[i] == catalog.NodeRemoved || s.members[i] == catalog.NodeLeaving {
		return true
	}
	s.members[i] = catalog.NodeLeaving
	return slices.Contains(s.members[:], catalog.NodeActive)
}

func drain(s *raceState, i int) bool {
	stays := s.members[i] != catalog.NodeRemoved && s.members[i] != catalog.NodeLeaving
	s.members[i] = catalog.NodeDraining
	return stays && slices.Contains(s.members[:], catalog.NodeActive)
}

func undrain(s *raceState, i int) bool {
	stays := s.members[i] != catalog.NodeRemoved
	s.members[i] = catalog.NodeActive
	return stays
}

func linkCommands() []raceCommand {
	return []raceCommand{
		{
			name: "follow", span: lengthy, holdsName: true, hasOtherRefusals: true,
			apply: func(s *raceState) bool {
				if !s.exists && (s.ofSource || s.others != mustRefuse) {
					s.exists, s.follows, s.ofSource = true, true, true
				}
				return s.follows
			},
			give: func(ctx context.Context, r *race, c *client.Client) error {
				return errOf(ops.Follow.Call(ctx, c, ops.FollowRequest{Keyspace: r.name, Source: r.source}))
			},
		},
		switchCommand("switch", false),
		switchCommand("switch --source-lost", true),
		finishCommand("finish", false),
		finishCommand("finish --force", true),
		{
			name: "put at the source", span: brief,
			apply: func(s *raceState) bool {
				s.sourceKeys = withLetter(s.sourceKeys, "s")
				return !s.sourceFenced
			},
			give: func(ctx context.Context, r *race, _ *client.Client) error { return putLetter(ctx, r.there, "s") },
		},
	}
}

// switchCommand has the standby take over. The source of a race is never lost, so a switch without
// it can only find that another has done its work.
func switchCommand(name string, sourceLost bool) raceCommand {
	return raceCommand{
		name: name, span: lengthy, hasOtherRefusals: true,
		apply: func(s *raceState) bool {
			if s.follows && !sourceLost {
				s.follows, s.switched = false, true
				s.keys, s.sourceFenced = s.sourceKeys, true
			}
			return s.switched
		},
		give: func(ctx context.Context, r *race, c *client.Client) error {
			request := ops.SwitchRequest{Keyspace: r.name, IgnoreWriters: true, SourceLost: sourceLost}
			return switchLink(ctx, c, request)
		},
	}
}

// finishCommand ends the link. Without one, it ends only the status's reminder of a lost link.
func finishCommand(name string, force bool) raceCommand {
	return raceCommand{
		name: name, span: brief, hasOtherRefusals: true,
		apply: func(s *raceState) bool {
			s.switched = false
			return s.exists && !s.follows
		},
		give: func(ctx context.Context, r *race, c *client.Client) error {
			return finishLink(ctx, c, ops.FinishRequest{Keyspace: r.name, Force: force})
		},
	}
}
