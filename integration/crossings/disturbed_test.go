//go:build integration

package crossings

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/declared"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/stage"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/operator/keyspacerestore"
)

// commandTimeout is the default of the command line's --timeout.
const commandTimeout = 5 * time.Second

// timeout returns how long an operator waits for a command that is disturbed.
func (s span) timeout() time.Duration { return commandTimeout * time.Duration(s/brief) }

// command is what an operator gives. It may run twice, and beside the test's goroutine. So it must
// not draw anything, or use the model.
type command func(context.Context, *client.Client) error

// call returns the command that sends one request.
func call[Request, Reply any](op ops.Command[Request, Reply], q Request) command {
	return func(ctx context.Context, c *client.Client) error { return errOf(op.Call(ctx, c, q)) }
}

// callFor returns the command that calls a method of the client with one argument.
func callFor[T any](method func(*client.Client, context.Context, T) error, argument T) command {
	return func(ctx context.Context, c *client.Client) error { return method(c, ctx, argument) }
}

// disturbances says which steps are disturbed. In such a step, the first command is given from a
// drawn seat, and meets a mishap.
type disturbances struct {
	// disturbed counts how the attempts of all seeds have gone. It is nil if no step is disturbed.
	disturbed map[string]int
	// disturbsNext says that the present step's next command is disturbed, and wasDisturbed that an
	// earlier one was.
	disturbsNext, wasDisturbed bool
	// sealsNext, unless it is 0, is a group which that command seals. It then meets faultAtSeal.
	sealsNext   flotilla.GroupID
	faultAtSeal sealFault
	atSeals     sealTally
	// watching is the witness of the command that runs, or nil.
	watching *witness
}

// drawDisturbance decides on the step that begins.
func (w *crossing) drawDisturbance(step crossingStep, k *tenant) {
	dice := w.dice('d')
	w.disturbsNext = w.disturbed != nil && (w.partitioned() || dice.IntN(2) == 0)
	w.sealsNext, w.wasDisturbed = 0, false
	if w.disturbed != nil && slices.Contains(sealingSteps, step.name) && dice.IntN(2) == 0 {
		w.sealsNext, w.faultAtSeal = w.sealed(k.name), sealFault(dice.IntN(int(sealFaults)))
		w.disturbsNext = w.disturbsNext || w.sealsNext != 0
	}
}

// give gives a brief command.
func (w *crossing) give(c command) error { return w.giveAt(w.operator, brief, c) }

// giveAt gives a command with the client that at returns. In a disturbed step it first makes an
// attempt. If that fails, the operator repeats the command, and is content if it is then refused
// because it has been carried out.
func (w *crossing) giveAt(at func() *client.Client, s span, c command) error {
	first, tried := w.attempt(s, c)
	if tried && first.err == nil {
		return nil
	}
	err := c(w.ctx(), at())
	if first.hasActed && outcomeOf(err) == declined {
		w.note("(again: %v)", err)
		return nil
	}
	return err
}

// makeKeyspace gives a command that makes a keyspace, and returns the keyspace's group.
func (w *crossing) makeKeyspace(
	k *tenant,
	at func() *client.Client,
	s span,
	c func(context.Context, *client.Client) (flotilla.GroupID, error),
) (group flotilla.GroupID, err error) {
	err = w.giveAt(at, s, func(ctx context.Context, operator *client.Client) (err error) {
		group, err = c(ctx, operator)
		return err
	})
	if err == nil && group == 0 { // the answer with the group was lost
		w.awaitCatalog()
		group, _ = w.view().Keyspace(k.name)
	}
	return group, err
}

// importKeyspace is makeKeyspace for a command that brings data. If that replaces a keyspace with a
// seal, a witness judges what clients see meanwhile.
func (w *crossing) importKeyspace(
	k *tenant,
	c func(context.Context, *client.Client) (client.Imported, error),
) (flotilla.GroupID, error) {
	give := func(ctx context.Context, at *client.Client) (flotilla.GroupID, error) {
		made, err := c(ctx, at)
		return made.Group, err
	}
	// A standby is not restored, and may answer as its source.
	if !k.follows && !w.rightsOnly && w.sealed(k.name) != 0 {
		w.watching = w.callWitness(k.name)
	}
	group, err := w.makeKeyspace(k, w.importer, lengthy, give)
	w.watching.judge()
	w.watching = nil
	return group, err
}

// attempted is the result of a disturbed command.
type attempted struct {
	err error
	// hasActed says that the command has failed, and has changed something.
	hasActed bool
}

// attempt gives a command from any seat and beside a mishap, if the step is disturbed. It ends the
// seed if the command is refused, and has changed something.
func (w *crossing) attempt(s span, c command) (a attempted, tried bool) {
	if !w.disturbsNext {
		return a, false
	}
	w.disturbsNext, w.wasDisturbed = false, true
	dice, before := w.dice('a'), w.footprint()
	from := w.drawSeat(dice)
	m := w.drawMishap(dice, s, from.node)
	if w.sealsNext != 0 {
		m = w.drawSealMishap(dice, w.faultAtSeal, w.sealsNext, from.node)
	}
	w.note("{%v, %v}", from, m)
	operator, err := w.dialAt(from)
	if err != nil { // a node that has long been cut off refuses all clients
		w.note("{%v}", err)
		return a, false
	}

	timeout := s.timeout()
	if w.nodes[from.node] == cutOff { // waiting longer would show nothing new
		timeout = commandTimeout
	}
	ctx, interrupt := context.WithTimeout(w.t.Context(), timeout)
	defer interrupt()
	ended := inBackground(func() { a.err = c(ctx, operator) })
	during := w.await(m.at, ended)
	m.strike(interrupt)
	w.watching.ask(volley...) // a node that is back may have missed the swap
	<-ended
	_ = operator.Close()

	w.disturbed["in all"]++
	w.disturbed["with the mishap before their end"] += weightIf(during, 1)
	w.disturbed["at a node that is cut off"] += weightIf(w.nodes[from.node] == cutOff, 1)
	if a.err == nil {
		if m.site != nil {
			w.awaitElections()
		}
		return a, true
	}

	w.note("{%.200v}", a.err)
	w.checkIsNoBug(a.err)
	w.awaitQuiet()
	if outcomeOf(a.err) != uncertain {
		w.checkUnchanged(before, a.err)
	}
	// The footprint leaves out the group of a standby, which can change without a command. It does
	// so for each name that a declaration covers, even one that the source does not have.
	hasChangedHands := func(k *tenant) bool {
		if k.exists() {
			return w.view().NameOf(k.group) != k.name
		}
		_, isTaken := w.view().Keyspace(k.name)
		return isTaken
	}
	a.hasActed = len(w.changesSince(before)) > 0 || slices.ContainsFunc(w.tenants, hasChangedHands)
	w.disturbed["failed"]++
	w.disturbed["failed, and have acted"] += weightIf(a.hasActed, 1)
	return a, true
}

// inBackground runs f in a goroutine, and closes the result when it has returned.
func inBackground(f func()) <-chan struct{} {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		f()
	}()
	return ended
}

// errInPart marks the error of a command that has said that it was carried out in part.
var errInPart = errors.New("done in part")

// outcomeOf returns what the result of a command tells the operator.
func outcomeOf(err error) commandOutcome {
	_, begun := errors.AsType[*disaster.BegunError](err)
	_, incomplete := errors.AsType[*disaster.IncompleteError](err)
	_, isOtherTenant := errors.AsType[*keyspacerestore.OtherTenantError](err)
	_, isReserved := errors.AsType[*declared.ReservedError](err)
	e, fromClient := errors.AsType[*client.Error](err)
	switch {
	case err == nil:
		return succeeded
	case begun, incomplete, errors.Is(err, errInPart), errors.Is(err, client.ErrOutcomeUnknown):
		return uncertain
	case isOtherTenant, isReserved:
		return declined
	case fromClient && (e.Class == protocol.ClassPrecondition || e.Class == protocol.ClassFenced && e.Code == "unsafe"):
		return declined
	}
	return failed
}

// checkIsNoBug ends the seed if a command's error tells the operator that flotilla has a bug.
func (w *crossing) checkIsNoBug(err error) {
	if e, ok := errors.AsType[*client.Error](err); ok && e.Class == protocol.ClassInternal {
		w.failf("a command ends with an internal error: %v", err)
	}
}

// footprint returns all of a site that only a command changes, each part under its description.
func (w *crossing) footprint() map[string]string {
	all, view := map[string]string{}, w.view()
	for p, value := range w.observe().values {
		if !w.changesByItself(p) {
			all[fmt.Sprintf("%s of %q", p.name, p.keyspace)] = value
		}
	}
	for _, k := range w.tenants {
		group, exists := view.Keyspace(k.name)
		if !k.follows && !w.covers(k.name) {
			all["the group of "+k.name] = fmt.Sprint(group)
		}
		if k.follows && exists && w.hasQuorum(group) && !w.stored(group).link.Follows() {
			all["the standby "+k.name] = "switched"
		}
	}
	for g := range view.Live() {
		// A deletion that waits ends by itself, once the backup has caught up.
		if g.Stage() == stage.Deleting {
			continue
		}
		if g.Kind != catalog.KeyspaceKind || looksReplaced(g.Name, g.ID) && w.other == nil {
			all[fmt.Sprint("group ", g.ID)] = "exists"
		}
	}
	for _, id := range w.in(up, cutOff) {
		known, where := view, ""
		if w.nodes[id] == cutOff {
			known, where = w.cluster.Node(id).Host.View(), fmt.Sprint(" at node ", id)
		}
		for _, n := range known.Topology.Nodes {
			all[fmt.Sprint("node ", n.ID, where)] = fmt.Sprint(n.State, " at ", n.Addr)
		}
	}
	return all
}

// changesSince describes how the footprint differs from an earlier one.
func (w *crossing) changesSince(before map[string]string) (changes []string) {
	now, both := w.footprint(), maps.Clone(before)
	maps.Copy(both, now)
	for _, part := range slices.Sorted(maps.Keys(both)) {
		if before[part] != now[part] {
			changes = append(changes, fmt.Sprintf("%s from %q to %q", part, before[part], now[part]))
		}
	}
	return changes
}

// checkUnchanged ends the seed if a command with this result has left a change behind.
func (w *crossing) checkUnchanged(before map[string]string, result error) {
	w.eventually(time.Second, func() error {
		if changes := w.changesSince(before); len(changes) > 0 {
			return fmt.Errorf("a command that must change nothing returns %v, and has changed %q", result, changes)
		}
		return nil
	})
}
