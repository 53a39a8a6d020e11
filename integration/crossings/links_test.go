//go:build integration

package crossings

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"flotilla"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/property"
	"flotilla/server/link/source"
)

// A link joins two keyspaces with the same name, one at each site. The model calls each the twin of
// the other.

// bond is what the model knows about the twin of a keyspace that has a link, or had one.
type bond int

const (
	// unknownBond demands nothing but a true status. The twin may or may not be the tenant that the
	// link was made to.
	unknownBond bond = iota
	// sameTenant says that the twin is that tenant, however often it was restored or recovered. The
	// link must follow or fence it.
	sameTenant
	// tenantDeleted says that the tenant was deleted there. The link must keep its copy, and leave
	// a new keyspace of that name alone.
	tenantDeleted
	// reversed says that the twin has begun to follow this keyspace. The link must leave it alone,
	// and may end by itself.
	reversed
)

// linkOrigin is what the model remembers of whether a link came with a restored cluster.
type linkOrigin int

const (
	ownLink linkOrigin = iota
	// inheritedLink must fence nothing.
	inheritedLink
	// perhapsInherited says that a declaration may have adopted the link, or that a recovery may
	// have brought back an earlier one.
	perhapsInherited
)

// noteOrigin records what a recovery has done to the origin of k's link. was is the model before.
func (w *crossing) noteOrigin(k, was *tenant, clusterRestored bool) {
	w.wasRestored = w.wasRestored || clusterRestored
	switch {
	case clusterRestored:
		k.origin = inheritedLink
	case w.wasRestored && k.group != was.group:
		k.origin = perhapsInherited
	default:
		k.origin = was.origin
	}
}

// noteAdoption records that the declaration may adopt k's link from now on.
func (w *crossing) noteAdoption(k *tenant) {
	if k.origin == inheritedLink && w.covers(k.name) {
		k.origin = perhapsInherited
	}
}

// fenceState says whether a keyspace has stopped taking writes because its twin has taken over.
type fenceState int

const (
	unfenced fenceState = iota
	// fencePossible says that the keyspace may be fenced at any moment, or that the model cannot
	// tell whether it is.
	fencePossible
	fenced
)

// crossesLinks has the steps that are drawn more often for a keyspace that has a link or is the
// source of one, and how much more often.
var crossesLinks = map[string]int{
	"restore a file":                     10,
	"restore from the backup":            3,
	"delete":                             10,
	"create":                             5,
	"suspend":                            4,
	"resume":                             4,
	"quota":                              3,
	"trust":                              3,
	"compact":                            3,
	"auth on":                            2,
	"cluster restore --from the backup":  8,
	"cluster restore --from directories": 3,
}

func (k *tenant) hasLink() bool { return k.follows || k.switched }

// leads reports whether a keyspace works, and so has a leader that runs its link.
func (w *crossing) leads(k *tenant) bool { return w.works(k) && !k.suspended }

// canFollow reports whether the twin of a name could be followed now.
func (w *crossing) canFollow(k *tenant) bool {
	return w.other != nil && w.administrable() && w.takesGroups() && !k.suspended && !w.wan.isCut() &&
		w.other.serves(w.twin(k))
}

// mustFollow reports whether nothing keeps a standby from being current.
func (w *crossing) mustFollow(k *tenant) bool {
	return k.follows && k.bond == sameTenant && w.leads(k) && w.canFollow(k) && w.reachesSource(k)
}

// mustFence reports whether nothing keeps a switched keyspace from fencing its source.
func (w *crossing) mustFence(k *tenant) bool {
	return k.switched && k.bond == sameTenant && w.leads(k) && w.other.leads(w.twin(k)) && w.reachesSource(k)
}

// sourceIsLost reports whether no node of the site can reach the other one.
func (w *crossing) sourceIsLost() bool { return w.wan.isCut() || !w.other.runs() }

var linkSteps = []crossingStep{
	{"follow", rows(ops.Follow.Op), func(w *crossing, k *tenant) int {
		return weightIf(!k.exists() && !w.covers(k.name) && w.canFollow(k), 15)
	}, (*crossing).follow},
	// It gives the link the URLs of today's members, and turns forwarding on or off.
	{"follow again", rows(ops.Follow.Op), func(w *crossing, k *tenant) int {
		if !k.follows || k.bond != sameTenant || !w.works(k) || !w.canFollow(k) {
			return 0
		}
		return 8 + weightIf(!w.reachesSource(k), 80)
	}, func(w *crossing, k *tenant) {
		w.ask(k, property.Link)
		k.forwards, k.changed = !k.forwards, k.revision
		w.must(errOf(w.callFollow(k, k.forwards)))
	}},
	{byFollowAnew, rows(ops.Follow.Op), func(w *crossing, k *tenant) int {
		return weightIf(k.bond == tenantDeleted && w.canFollowAnew(k), 10)
	}, (*crossing).followAnew},
	{
		"compare",
		rows(ops.Compare.Op),
		func(w *crossing, k *tenant) int { return weightIf(w.mustFollow(k), 10) },
		func(w *crossing, k *tenant) {
			request := ops.CompareRequest{Keyspace: k.name, Hash: oneOf(w, false, true)}
			w.note("%s --hash=%t", k.name, request.Hash)
			c, err := ops.Compare.Call(w.ctx(), w.operator(), request)
			w.must(err)
			if !c.Equal {
				w.failf("the standby differs from its source: %+v", c)
			}
		},
	},
	{"switch", rows(ops.PlanSwitch.Op, ops.Switch.Op), func(w *crossing, k *tenant) int {
		return weightIf(k.follows && w.leads(k), 5+weightIf(w.mustFollow(k), 30))
	}, func(w *crossing, k *tenant) { w.switchOver(k, false) }},
	{"switch --source-lost", rows(ops.PlanSwitch.Op, ops.Switch.Op), func(w *crossing, k *tenant) int {
		if !k.follows || !w.leads(k) {
			return 0
		}
		return 5 + weightIf(!w.mustFollow(k), 20) + weightIf(w.sourceIsLost(), 150)
	}, func(w *crossing, k *tenant) { w.switchOver(k, true) }},
	{
		"finish",
		rows(ops.Finish.Op),
		func(w *crossing, k *tenant) int { return weightIf(k.switched && w.leads(k), 15) },
		func(w *crossing, k *tenant) {
			w.ask(k, property.Link)
			request := ops.FinishRequest{Keyspace: k.name, Force: oneOf(w, false, true)}
			w.note("--force=%t", request.Force)
			err := w.callFinish(request)
			if request.Force {
				w.must(err)
			}
			if w.unlessRefused(err, protocol.ClassPrecondition) {
				k.switched, k.changed = false, k.revision
				w.awaitCatalog()
			}
		},
	},
	{"go back", rows(ops.Follow.Op), func(w *crossing, k *tenant) int {
		return weightIf(k.fence == fenced && w.works(k) && !w.covers(k.name) && w.canFollow(k), 70)
	}, (*crossing).goBack},
}

func (w *crossing) callFinish(q ops.FinishRequest) error {
	return w.give(func(ctx context.Context, c *client.Client) error { return finishLink(ctx, loggingClient{c, w}, q) })
}

// finishLink ends a link as the command line does, which first asks for the group to name.
func finishLink(ctx context.Context, operator ops.Sender, q ops.FinishRequest) error {
	link, err := ops.ShowLink.Call(ctx, operator, ops.KeyspaceRequest{Keyspace: q.Keyspace})
	if err != nil {
		return err
	}
	q.For = link.Group
	return errOf(ops.Finish.Call(ctx, operator, q))
}

func (w *crossing) callFollow(k *tenant, forward bool) (flotilla.GroupID, error) {
	w.note("--forward=%t", forward)
	source := ops.Source{Endpoints: w.other.urls(), Credentials: w.credentialsFor(k.name), Forward: forward}
	return w.giveFollow(k, ops.FollowRequest{Keyspace: k.name, Source: source})
}

func (w *crossing) giveFollow(k *tenant, q ops.FollowRequest) (flotilla.GroupID, error) {
	return w.makeKeyspace(k, w.importer, lengthy, func(ctx context.Context, c *client.Client) (flotilla.GroupID, error) {
		made, err := ops.Follow.Call(ctx, c, q)
		return made.Group, err
	})
}

// follow makes a free name the standby of its twin.
func (w *crossing) follow(k *tenant) {
	w.ask(k)
	forward := oneOf(w, false, true)
	give := func() (flotilla.GroupID, error) { return w.callFollow(k, forward) }
	w.becameStandby(k, w.giveName(k, byFollow, w.rulingOnCopy(k), give), forward)
}

// canFollowAnew reports whether a standby could be copied again, or else be set aside.
func (w *crossing) canFollowAnew(k *tenant) bool {
	return k.follows && w.works(k) && w.canFollow(k) && w.reachesSource(k)
}

// followAnew is `keyspace follow --anew`. If the source is another tenant, the operator does what
// the refusal says.
func (w *crossing) followAnew(k *tenant) {
	w.ask(k)
	request := w.followRequest(k)
	request.Anew = true
	var made flotilla.GroupID
	anew := func() (err error) {
		made, err = w.giveFollow(k, request)
		return err
	}
	if w.isRefused(k, byFollowAnew, w.rulingOnCopy(k), anew) {
		w.copyNextTenant(k)
		return
	}
	w.becameStandby(k, made, request.Source.Forward)
}

func (w *crossing) becameStandby(k *tenant, made flotilla.GroupID, forward bool) {
	if !k.follows { // a new copy of a standby keeps its link's origin
		k.origin = ownLink
	}
	k.bond, w.twin(k).bond, k.revision = sameTenant, reversed, 0
	w.occupy(k, w.twin(k).occupant)
	w.interrupt(func(*modelClient) bool { return true })
	w.named(k, made, &content{follows: true, forwards: forward})
}

// goBack makes a fenced keyspace the standby of the one that has taken over. Where the nodes may
// not know that both are the same tenant, they may refuse, and the operator deletes the fenced
// keyspace first.
func (w *crossing) goBack(k *tenant) {
	w.ask(k, property.Link, property.Alarms, property.Quota, usersProperty)
	forward := oneOf(w, false, true)
	made, err := w.callFollow(k, forward)
	if w.twin(k).bond == sameTenant {
		w.must(err)
	}
	if w.unlessRefused(err, protocol.ClassPrecondition) {
		w.becameStandby(k, made, forward)
		return
	}
	w.must(w.operator().DeleteKeyspace(w.ctx(), k.name))
	w.release(k.group)
	w.deleted(k)
	w.follow(k)
}

// switchOver has a standby take over, right after a write at its source.
func (w *crossing) switchOver(k *tenant, sourceLost bool) {
	w.ask(k, property.Link, usersProperty)
	request := ops.SwitchRequest{
		Keyspace:      k.name,
		IgnoreWriters: !sourceLost || oneOf(w, false, true),
		SourceLost:    sourceLost,
	}
	expected := w.expectSwitch(k, request)
	if oneOf(w, false, true) {
		plan, err := ops.PlanSwitch.Call(w.ctx(), w.operator(), request)
		err = errors.Join(err, plan.Failure())
		if plan.Switched || expected.mustPass && err != nil || expected.mustFail && err == nil {
			w.failf("the dry run gives %+v (%v), want %+v", plan, err, expected)
		}
		request.For = plan.Group
	}

	give := func(ctx context.Context, c *client.Client) error {
		return switchLink(ctx, loggingClient{c, w}, request)
	}
	term := w.termOf(k.group)
	err := w.giveAt(w.operator, lengthy, give)
	// Any change of the leader aborts a switch, also its move back to a node that has restarted.
	if err != nil && w.termOf(k.group) != term {
		w.note("(again after a change of the leader: %.200v)", err)
		err = give(w.ctx(), w.operator())
	}

	w.awaitCatalog()
	if w.noteSwitch(k, expected, err) != (err == nil) {
		w.failf("the switch returns %v, and %s has switched: %t", err, k.name, k.switched)
	}
}

// termOf returns the highest term of a group's running replicas.
func (w *crossing) termOf(group flotilla.GroupID) (term flotilla.Term) {
	for _, node := range w.runningNodes() {
		replica, _ := node.Host.Replica(group)
		term = max(term, replica.Term)
	}
	return term
}

// switchLink gives the command to switch. A check that fails is an error.
func switchLink(ctx context.Context, operator ops.Sender, q ops.SwitchRequest) error {
	result, err := ops.Switch.Call(ctx, operator, q)
	if err == nil && result.Failure() != nil {
		return fmt.Errorf("%w: %+v", result.Failure(), result.Checks)
	}
	return err
}

// expectedSwitch is what the model knows before a switch.
type expectedSwitch struct {
	sourceLost, mustPass, mustFail bool
	// inherited says that the link may have come with a restored cluster, so that a promotion need
	// not fence.
	inherited bool
}

// expectSwitch also writes to the source, so that the standby has something to lose.
func (w *crossing) expectSwitch(k *tenant, q ops.SwitchRequest) expectedSwitch {
	if twin := w.twin(k); w.other.serves(twin) {
		_ = w.other.put(w.other.anyNode(), twin) // the model notes whether it was acknowledged
	}
	link := w.stored(k.group).link
	w.noteAdoption(k)
	e := expectedSwitch{sourceLost: q.SourceLost, inherited: k.origin != ownLink}
	if q.SourceLost {
		// Members that the link does not name might be running, and only the operator can rule
		// that out.
		ports, _ := source.CutKeyspace(link.Endpoints)
		namesAll := len(ports) >= 3 && slices.Equal(ports, w.other.urls())
		e.mustPass = w.sourceIsLost() && w.whole() && w.leads(k) && link.State == linkwire.Following &&
			(namesAll || q.IgnoreWriters)
		e.mustFail = w.mustFollow(k)
	} else {
		e.mustPass = w.mustFollow(k) && w.other.whole() && k.origin == ownLink
		e.mustFail = w.sourceIsLost() || k.bond == tenantDeleted || k.origin == inheritedLink
	}
	return e
}

// noteSwitch looks whether a standby has switched, and takes that into the model. refusal is what
// the command has said against it.
func (w *crossing) noteSwitch(k *tenant, e expectedSwitch, refusal error) (switched bool) {
	w.eventually(crossingHeartbeat, func() error { return w.noteCopy(k) })
	got, twin := w.stored(k.group), w.twin(k)
	switched = !got.link.Follows()
	if switched && e.mustFail || !switched && e.mustPass {
		w.failf("%s has switched: %t, want %+v (%v)", k.name, switched, e, refusal)
	}
	if !switched {
		w.note("(%s is refused: %.200v)", k.name, refusal)
		return false
	}

	k.follows, k.forwards, k.switched = false, false, true
	if !e.sourceLost { // nothing may be lost, not even the lease
		k.writes = maps.Clone(twin.writes)
		k.labelled = twin.labelled
		k.hasUsers = twin.hasUsers
		k.auth = twin.auth
		twin.fence = fenced
	}

	// the tenant's clients come here with the revisions that they saw at the source
	if k.bond == sameTenant {
		k.revision = max(k.revision, twin.revision)
	}

	k.changed = k.revision
	if e.sourceLost && e.inherited {
		k.bond = unknownBond
	}
	return true
}

// noteReplaced records at the twin that a keyspace has got another state, by a restore or a
// recovery. recognizable says that it is still the same tenant.
func (w *crossing) noteReplaced(k *tenant, recognizable bool) {
	if !recognizable {
		w.twin(k).bond = unknownBond
	}
}

// carryLink gives the content c, with which a restore has replaced k, the link and the fence that
// must have stayed.
func (w *crossing) carryLink(k *tenant, c *content) {
	c.follows = false
	c.forwards = false
	c.switched = k.switched
	c.fence = max(min(c.fence, fencePossible), k.fence)
	w.noteReplaced(k, k.exists())
	if k.exists() && !w.works(k) { // no replica may have answered
		c.fence = min(c.fence, fencePossible)
		w.ask(k, property.Link, property.Alarms)
	}
	if c.fence != k.fence {
		w.ask(k, property.Alarms)
	}
}

// accountLink is account for the link and the fence of a keyspace that a recovery has brought back.
// was is the model before.
func (w *crossing) accountLink(k *tenant, was content, keepsFence, clusterRestored bool) {
	w.noteReplaced(k, true)
	if k.follows != was.follows {
		k.bond = unknownBond
	}
	k.fence = was.fence
	if !keepsFence && was.fence != unfenced {
		k.fence = fencePossible
		w.asked[propertyOf{k.name, property.Alarms}] = true
	}
	// the restore may be a drill, which must do nothing to the source
	if clusterRestored && k.hasLink() {
		k.forwards, k.switched = false, false
		w.asked[propertyOf{k.name, property.Link}] = true
	}
}
