package steward

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

var (
	// ErrNoKeyspace means that no keyspace has the requested name. It is the Cause of a wire.Error
	// with CodeUnknownGroup.
	ErrNoKeyspace = wire.NewVerdict("no such keyspace")
	// ErrKeyspaceExists means that the requested name belongs to a keyspace, or to one that is
	// being imported. It is the Cause of a wire.Error with CodeConflict.
	ErrKeyspaceExists = wire.NewVerdict("the keyspace exists")
	// ErrBadFile means that the file of an import is damaged, or is no snapshot of etcd. It is the
	// Cause of a wire.Error with CodeBadRequest, whose Detail says what is wrong.
	ErrBadFile = wire.NewVerdict("nothing was imported")
)

// ErrProgramLacksKeyspaces refuses an operation on keyspaces in a program without them.
var ErrProgramLacksKeyspaces = &wire.Error{
	Code:   wire.CodeBadRequest,
	Detail: "this program has no keyspaces: see package server/keyspaces",
}

// errNeedsKeyspaces refuses a joining node that has not said that its program hosts keyspaces.
var errNeedsKeyspaces = &wire.Error{
	Code:   wire.CodeConflict,
	Detail: "the cluster uses keyspaces: join with a program that has them",
}

// KeyspaceHost is the interface through which Admin reaches the keyspaces of its node. It is
// Config.Keyspaces, which is nil in a program without keyspaces.
//
// The Admin methods in this file create, import and find keyspaces. A keyspace is a group that has
// a name in the catalog.
type KeyspaceHost interface {
	// HostsKeyspaces reports whether n is known to run a program with keyspaces.
	HostsKeyspaces(n catalog.Node) bool
	// AwaitLeader waits until this node can propose commands to the group id. It gives up after
	// about the time of an election.
	AwaitLeader(ctx context.Context, id wire.GroupID)
	// StageState stores the initial state of a new keyspace on this node, as Importer.Stage does.
	// But state must be exactly the stream that the machine's Restore reads, without any wrapping.
	StageState(ctx context.Context, state io.Reader) (Staged, error)
	// Summary reads the size and the quota of the keyspace id, linearizably.
	Summary(ctx context.Context, id wire.GroupID) (mvccwire.Summary, error)
	// SetQuota makes the state machine of the keyspace id apply a quota of the given size.
	SetQuota(ctx context.Context, id wire.GroupID, bytes int64) error
	// DeleteGroup deletes the keyspace id, for an Admin.DeleteGroup that meets one.
	DeleteGroup(ctx context.Context, id wire.GroupID, force bool) error
	// ReusesNames reports whether any keyspace may have any free name, as in `flotilla dev`.
	ReusesNames() bool
	// Hosts returns the host names by which clients reach the etcd ports of the cluster, with the
	// wildcards in their certificates. It may wait briefly for other nodes.
	Hosts() []string
}

// CreateKeyspace creates an empty keyspace and returns its group.
func (a *Admin) CreateKeyspace(ctx context.Context, name string) (wire.GroupID, error) {
	if err := a.CheckCanCreateKeyspace(ctx, name, newTenant); err != nil {
		return 0, err
	}
	if admit := a.s.cfg.AdmitKeyspace; admit != nil {
		if err := admit(ctx); err != nil {
			return 0, err
		}
	}
	// newGroup chooses the nodes from the catalog, which does not show the groups that other calls
	// are still creating. So concurrent calls share one chooser, which remembers its choices and
	// spreads their groups.
	leaveChooser := a.s.chooser.enter()
	defer leaveChooser()

	create, err := a.s.newGroup(a.s.cfg.Meta.View(), catalog.KeyspaceKind)
	if err != nil {
		return 0, err
	}

	create.Name, create.At = name, time.Now().UnixMilli()
	create.Provenance = a.s.withPolicyOfNames(newTenant)
	create.Leader = a.s.firstUp(append([]wire.NodeID{create.Leader}, create.Voters...))
	// r.Value is the id of the new group, or after RefusedName that of the group that has the name.
	r, err := a.s.propose(ctx, create)
	switch {
	case err != nil:
		return 0, err
	case r.Outcome == catalog.RefusedName:
		return 0, nameTaken(name, wire.GroupID(r.Value))
	case r.Outcome == catalog.RefusedReserved:
		return 0, nameReserved(name)
	case r.Outcome.Refused() && a.s.cfg.Meta.View().RoomForGroups() <= 0:
		return 0, &wire.Error{
			Code:   wire.CodeConflict,
			Detail: "the cluster has reached its limit of groups: delete a keyspace first",
		}
	case r.Outcome.Refused():
		return 0, &wire.Error{Code: wire.CodeConflict, Detail: r.Outcome.String()}
	}
	a.s.cfg.Keyspaces.AwaitLeader(ctx, wire.GroupID(r.Value))
	return wire.GroupID(r.Value), nil
}

// firstUp returns the first of nodes that is connected or is this node, or NoNode. It chooses the
// preferred leader of a new group, because a group whose preferred leader is down would wait for an
// election timeout.
func (s *Steward) firstUp(nodes []wire.NodeID) wire.NodeID {
	if i := slices.IndexFunc(nodes, s.alive()); i >= 0 {
		return nodes[i]
	}
	return wire.NoNode
}

// ImportKeyspaceOf creates a keyspace from state, a stream in the format that its machine's Restore
// reads. p says whose data that is. The keyspace can be found by its name only once the state is
// complete. Commands fail with CodeNotApplied until a majority of the keyspace's voters has the
// state. Results and errors are those of ImportGroup and CreateKeyspace.
func (a *Admin) ImportKeyspaceOf(
	ctx context.Context,
	name string,
	p catalog.Provenance,
	state io.Reader,
) (imported protocol.Imported, _ error) {
	if err := a.CheckCanCreateKeyspace(ctx, name, p); err != nil {
		return imported, err
	}
	staged, err := a.s.cfg.Keyspaces.StageState(ctx, state)
	if err != nil {
		return imported, stageError(err)
	}
	// Staging may have taken long.
	notes, err := a.admitNameAgain(ctx, name, p)
	if err != nil {
		return imported, errors.Join(err, staged.Discard())
	}

	i := catalog.Import{Kind: catalog.KeyspaceKind, Name: name, Provenance: a.s.withPolicyOfNames(p)}
	id, err := a.importStaged(ctx, i, neverExpires, staged, a.s.awaitVoters)
	return protocol.Imported{Group: id, Notes: notes}, err
}

// Keyspaces returns all keyspaces, sorted by name.
func (a *Admin) Keyspaces(ctx context.Context) ([]catalog.Keyspace, error) {
	if err := a.s.cfg.Meta.CatchUp(ctx); err != nil {
		return nil, err
	}
	return slices.Clone(a.s.cfg.Meta.View().Keyspaces()), nil
}

// FindKeyspace returns the group of a keyspace, or ErrNoKeyspace. It sees every change that was
// acknowledged before the call.
func (a *Admin) FindKeyspace(ctx context.Context, name string) (wire.GroupID, error) {
	return a.find(ctx, name, (*catalog.View).Keyspace)
}

// FindNameOwner is like FindKeyspace, but also finds a keyspace that is being imported.
func (a *Admin) FindNameOwner(ctx context.Context, name string) (wire.GroupID, error) {
	return a.find(ctx, name, (*catalog.View).NameOwner)
}

// find catches up with group 0, and then calls lookup to find the keyspace's name in the catalog.
// It returns ErrNoKeyspace if the name is unknown, and refuses a tenant that the operator has not
// seen.
func (a *Admin) find(
	ctx context.Context,
	name string,
	lookup func(*catalog.View, string) (wire.GroupID, bool),
) (wire.GroupID, error) {
	if err := catalog.CheckKeyspaceName(name); err != nil {
		return 0, &wire.Error{
			Code:   wire.CodeUnknownGroup,
			Detail: err.Error(),
			Cause:  ErrNoKeyspace,
		}
	}
	if err := a.s.cfg.Meta.CatchUp(ctx); err != nil {
		return 0, err
	}
	v := a.s.cfg.Meta.View()
	id, found := lookup(v, name)
	if !found {
		return 0, &wire.Error{Code: wire.CodeUnknownGroup, Detail: name, Cause: ErrNoKeyspace}
	}
	if err := a.seen.Check(v, name, id); err != nil {
		return 0, err
	}
	return id, nil
}

// CheckCanChangeKeyspaces returns an error if this node cannot change keyspaces now: its program
// has none, or its catalog lags behind the newest leadership of group 0 (Administrable).
func (a *Admin) CheckCanChangeKeyspaces(ctx context.Context) error {
	if a.s.cfg.Keyspaces == nil {
		return ErrProgramLacksKeyspaces
	}
	return a.CheckMayAct(ctx)
}

// CheckCanCreateKeyspace returns an error if a keyspace with the given name and provenance cannot
// be created now. Besides the name, it checks the programs of the nodes, but not the space on their
// disks.
func (a *Admin) CheckCanCreateKeyspace(ctx context.Context, name string, p catalog.Provenance) error {
	if err := catalog.CheckKeyspaceName(name); err != nil {
		return &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	if err := a.CheckCanChangeKeyspaces(ctx); err != nil {
		return err
	}
	// An import needs group 0 only after it has read all of its input, which would be in vain.
	if err := a.s.checkCatalogInReach(ctx); err != nil {
		return err
	}
	// Check the name and the nodes against this node's catalog. That catalog may be stale, so
	// decideCurrent catches up and checks again if the function returns an error or no command. The
	// CreateGroup is returned only to avoid that second check, and is never proposed.
	_, err := a.decideCurrent(ctx, func(v *catalog.View) (catalog.Change, error) {
		if id, taken := v.NameOwner(name); taken {
			return nil, nameTaken(name, id)
		}
		if err := a.admitName(v, name, p); err != nil {
			return nil, err
		}
		return catalog.CreateGroup{Name: name}, a.s.checkAllNodesHostKeyspaces(v)
	})
	return err
}

// checkCatalogInReach returns an error if group 0 has lost its quorum. It asks the leader only if
// this node reaches too few voters, and so costs nothing in a healthy cluster.
func (s *Steward) checkCatalogInReach(ctx context.Context) error {
	g, _ := s.cfg.Meta.View().FindGroup(wire.MetadataGroup)
	reached := slices.AppendSeq([]wire.NodeID{s.cfg.Self}, maps.Keys(s.cfg.Peers()))
	if !voters.OutOfReach(&g.Members, reached) {
		return nil
	}
	return s.cfg.Meta.CatchUp(ctx)
}

// whileCatalogInReach returns a context that also ends once group 0 has lacked its quorum for
// lostQuorumWait. The caller must call stop.
func (s *Steward) whileCatalogInReach(ctx context.Context) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		lastInReach := time.Now()
		for syncutil.Sleep(ctx, quorumCheckEvery) == nil {
			asking, stopAsking := context.WithTimeout(ctx, lostQuorumWait/2)
			err := s.checkCatalogInReach(asking)
			stopAsking()
			if err == nil {
				lastInReach = time.Now()
			} else if time.Since(lastInReach) >= lostQuorumWait {
				cancel(&wire.Error{Code: wire.CodeNoLeader, Detail: "group 0 has lost its quorum"})
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}

func nameTaken(name string, owner wire.GroupID) error {
	return &wire.Error{
		Code:   wire.CodeConflict,
		Group:  owner,
		Detail: name,
		Cause:  ErrKeyspaceExists,
	}
}

// checkAllNodesHostKeyspaces checks that every node runs a program with keyspaces, and otherwise
// returns an error that names the nodes for which that is not known. A node without keyspaces
// cannot read a command with a keyspace's name, so its replica of group 0 would stop.
//
// The check is needed only before the first keyspace. From then on a node without keyspaces cannot
// join the cluster.
func (s *Steward) checkAllNodesHostKeyspaces(v *catalog.View) error {
	if v.UsesKeyspaces {
		return nil
	}
	// Doubtful returns the nodes that apply group 0's log and for which the function is false.
	unconfirmed := v.Doubtful(func(n catalog.Node) bool {
		return s.cfg.Keyspaces != nil && s.cfg.Keyspaces.HostsKeyspaces(n)
	})
	if len(unconfirmed) == 0 {
		return nil
	}
	return &wire.Error{
		Code: wire.CodeConflict,
		Detail: fmt.Sprintf("the first keyspace needs every node to run a program with keyspaces: upgrade, start or remove %s",
			phrase.Nodes(unconfirmed).Long),
	}
}

// vetNewKeyspace repeats checkAllNodesHostKeyspaces when a command that creates a group reaches the
// leader of group 0, because a node may have joined while the command was on its way. name is empty
// if the group is not a keyspace.
func (s *Steward) vetNewKeyspace(name string) error {
	if name == "" {
		return nil
	}
	return s.checkAllNodesHostKeyspaces(s.cfg.Meta.View())
}
