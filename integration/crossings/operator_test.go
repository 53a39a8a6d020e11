//go:build integration

package crossings

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/disaster"
)

// try gives a command at a drawn node that is up, and notes how it has ended.
func (a *accidentSite) try(c command) error {
	if !a.runs() {
		return errors.New("no node runs")
	}
	err := c(a.within(accidentPatience), a.operator())
	if err != nil {
		a.note("(%.200v)", err)
	}
	return err
}

// tryToName is try for a command that gives a name. If that is reserved, the operator lifts the
// reservation, and repeats the command.
func (a *accidentSite) tryToName(name string, c command) error {
	err := a.try(c)
	if isForAnother(name, err) && a.reuseName(name) == nil {
		return a.try(c)
	}
	return err
}

func (a *accidentSite) reuseName(name string) error {
	return a.try(call(ops.ReuseName, ops.ReuseRequest{Keyspace: name}))
}

// groupOf returns the group that the newest catalog has for a name, or 0.
func (a *accidentSite) groupOf(name string) flotilla.GroupID {
	if !a.runs() {
		return 0
	}
	group, _ := a.view().Keyspace(name)
	return group
}

// votersOf returns the nodes of the site that the newest catalog has as a keyspace's voters.
func (a *accidentSite) votersOf(name string) []flotilla.NodeID {
	g, _ := a.view().FindGroup(a.groupOf(name))
	return filtered(a.members(), g.Members.IsVoter)
}

func (a *accidentSite) drawName() string {
	name := oneOf(a.crossing, accidentNames...)
	a.note("%s", name)
	return name
}

// deleteKeyspace is a deletion that the operator has chosen. Beside a backup it gives up no key
// unless it is forced, because the backup must get the keyspace's last writes.
func (a *accidentSite) deleteKeyspace(name string, force bool) {
	id := a.anyNode()
	view := a.cluster.Node(id).Host.View()
	remove := (*client.Client).DeleteKeyspace
	if force {
		a.note("--unsafe-force")
		remove = (*client.Client).ForceDeleteKeyspace
	}
	err := remove(a.operatorAt(id), a.within(accidentPatience), name)
	if err != nil {
		a.note("(%.200v)", err)
	}
	if group, _ := view.Keyspace(name); outcomeOf(err) != declined && (force || view.Backup().IsZero()) {
		a.release(group)
	}
}

// saveStates keeps the state of each keyspace, for a later restore.
func (a *accidentSite) saveStates() {
	for _, name := range accidentNames {
		var state bytes.Buffer
		a.must(a.machine(a.groupOf(name)).WriteState(&state))
		a.oldStates[name] = state.Bytes()
	}
}

// restoreOldState replaces a keyspace by the state that it had when the seed began. With
// asRecovery it is the order of a recovery, which may come long after the keyspace is back.
func (a *accidentSite) restoreOldState(name string, asRecovery bool) {
	options := client.RestoreOptions{State: true, Replace: true, Recover: asRecovery}
	_ = a.tryToName(name, func(ctx context.Context, c *client.Client) error {
		return errOf(c.RestoreKeyspace(ctx, name, bytes.NewReader(a.oldStates[name]), options))
	})
}

// replaced returns the names of the keyspaces that have lost theirs.
func (a *accidentSite) replaced() (all []string) {
	if !a.runs() {
		return nil
	}
	for g := range a.view().Live() {
		if looksReplaced(g.Name, g.ID) {
			all = append(all, g.Name)
		}
	}
	return all
}

// useReplaced resumes a replaced keyspace, and writes to it.
func (a *accidentSite) useReplaced(name string) {
	_ = a.resume(name)
	a.awaitElections()
	a.writeTo(a.anyNode(), name)
}

func (a *accidentSite) resume(name string) error {
	return a.try(func(ctx context.Context, c *client.Client) error { return c.SetKeyspaceSuspended(ctx, name, false) })
}

// recoverAs is `cluster recover`. It accepts the losses for which the command refuses, and
// follows what the command advises for the groups that it has left.
func (a *accidentSite) recoverAs(q disaster.Request) error {
	if !a.runs() {
		return errors.New("no node runs")
	}
	// The command talks to all nodes that it reaches.
	operator, err := a.dialAt(seat{node: a.anyNode(), listsAll: true, confined: true})
	if err != nil {
		a.note("(%.200v)", err)
		return err
	}
	defer operator.Close()

	q.AcceptEmpty, q.Timeout = true, accidentPatience
	options := disaster.BackupOptions{Timeout: q.Timeout}
	if a.hasBucket() && oneOf(a.crossing, false, true) {
		a.note("--from the bucket")
		options.Source.URL = a.bucket
	}
	run := func() (result disaster.Result, err error) {
		options.WithoutBackup = q.WithoutBackup
		bucket, ctx := disaster.NewBackup(operator, options), a.within(4*accidentPatience)
		defer bucket.Close()
		q.Backup = bucket
		ended := inBackground(func() {
			time.Sleep(crossingElection) // the waiting nodes ask again
			result, err = disaster.Recover(ctx, operator, q)
		})
		// The command waits for them to join.
		for !isClosed(ended) {
			a.start(filtered(q.LostDisks, a.isWaiting)...)
			a.supervise()
		}
		return result, err
	}
	result, err := run()
	if errors.Is(err, disaster.ErrBackupUnreadable) {
		a.note("--without-backup")
		q.WithoutBackup = true
		result, err = run()
	}
	if isStalled(err) {
		a.note("--accept-loss")
		q.AcceptLoss = true
		result, err = run()
	}
	if err != nil {
		a.note("(%.200v)", err)
	}
	for _, g := range result.Groups {
		if g.Done {
			a.note("[%s from %s]", g.Name(), g.From)
			a.happened["a group is recovered"]++
		} else if _, isIncomplete := errors.AsType[*disaster.IncompleteError](err); isIncomplete {
			a.followText(g.Problem, g.Keyspace, withoutRecovery)
		}
	}
	return err
}

// giveUp recovers the cluster without some nodes.
func (a *accidentSite) giveUp(gone ...flotilla.NodeID) {
	a.note("--gone %s", ops.NodeList(gone))
	_ = a.recoverAs(disaster.Request{Gone: gone})
}

func (a *accidentSite) keepOneReplica(name string) {
	_ = a.try(func(ctx context.Context, c *client.Client) error { return c.SetKeyspace(ctx, name, "replication", "1") })
	a.wait(accidentPatience)
}

// outlastReplaceAfter has the replicas of the nodes that are away rebuilt elsewhere. It shortens
// the setting for a while, since no seed lasts as long as its default.
func (a *accidentSite) outlastReplaceAfter() {
	set := func(value string) {
		_ = a.try(func(ctx context.Context, c *client.Client) error { return c.Set(ctx, "replace-after", value) })
	}
	a.awaitElections()
	set("10s")
	a.wait(2 * accidentPatience)
	set("15m")
}

func isRunning(a *accidentSite) bool { return a.runs() }

func lacksNodes(a *accidentSite) bool { return a.runs() && len(a.in(down, cutOff)) > 0 }

// operatorAccidents are what an operator does, advised or not.
var operatorAccidents = []accident{
	{followAdvice, whenever(30, func(a *accidentSite) bool { return len(a.findings) > 0 }), (*accidentSite).followStatus},
	{
		"follow the refusals",
		whenever(20, func(a *accidentSite) bool { return len(a.refusals) > 0 }),
		(*accidentSite).followRefusals,
	},
	{"cluster recover", whenever(8, lacksNodes), func(a *accidentSite) { a.giveUp(a.in(down, cutOff)...) }},
	{"member remove --unsafe-force", whenever(2, lacksNodes), func(a *accidentSite) {
		_ = a.try(callFor((*client.Client).ForceRemoveNode, a.drawNode(a.in(down, cutOff))))
	}},
	{"replicas are rebuilt elsewhere", whenever(10, func(a *accidentSite) bool {
		return lacksNodes(a) && len(a.in(up)) >= 3
	}), (*accidentSite).outlastReplaceAfter},
	{"keep one replica", whenever(3, isRunning), func(a *accidentSite) { a.keepOneReplica(a.drawName()) }},
	{"delete", whenever(2, isRunning), func(a *accidentSite) {
		a.deleteKeyspace(a.drawName(), oneOf(a.crossing, false, false, true))
	}},
	// A cluster that was founded again has none, so its clients' keyspaces are made anew.
	{"create", whenever(15, func(a *accidentSite) bool {
		return a.runs() && slices.ContainsFunc(accidentNames, func(name string) bool { return a.groupOf(name) == 0 })
	}), (*accidentSite).createKeyspaces},
	{"set aside", whenever(1, isRunning), func(a *accidentSite) {
		_ = a.try(call(ops.SetAside, ops.KeyspaceRequest{Keyspace: a.drawName()}))
	}},
	{clearFolder, whenever(10, func(a *accidentSite) bool { return len(a.withFolders()) > 0 }), func(a *accidentSite) {
		id := a.drawNode(a.withFolders())
		path := a.drawFolder(id)
		_ = a.try(func(ctx context.Context, c *client.Client) error { return a.saveAndDiscard(ctx, c, id, path) })
	}},
	{"restore a file", whenever(3, hasOldStates), func(a *accidentSite) { a.restoreOldState(a.drawName(), false) }},
	{"a late order restores", whenever(3, hasOldStates), func(a *accidentSite) { a.restoreOldState(a.drawName(), true) }},
	{
		"use a replaced keyspace",
		whenever(5, func(a *accidentSite) bool { return len(a.replaced()) > 0 }),
		func(a *accidentSite) { a.useReplaced(oneOf(a.crossing, a.replaced()...)) },
	},
}

func hasOldStates(a *accidentSite) bool { return a.runs() && len(a.oldStates) > 0 }

func (a *accidentSite) createKeyspaces() {
	for _, name := range filtered(accidentNames, func(name string) bool { return a.groupOf(name) == 0 }) {
		_ = a.tryToName(name, func(ctx context.Context, c *client.Client) error {
			return errOf(c.CreateKeyspace(ctx, name))
		})
	}
}
