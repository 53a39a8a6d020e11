package clusterrestore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/admin/saved"
	"flotilla/internal/util/byteio"
	"flotilla/internal/util/guard"
	"flotilla/snapshotstream/archive"
)

// stream implements saved.Stream: it passes the saved state of each group to package restore, which
// writes the new data directory.
//
// A restore can have several sources (s.all): a backup, archives and data directories. The copy
// that one source has of one group is called an offer. The embedded plan has a choice for each
// group, which holds that group's offers and picks the best. The catalog (s.newCatalog) comes from
// one of the sources, s.catalogSource.
//
// The plan is made from what the sources list, so damage may show only when a state is opened.
// stream then corrects the offer, and the choice picks again. A group without any usable offer is
// left out of the new cluster, except that a group of package kv is restored empty.
type stream struct {
	*plan
	ctx       context.Context
	request   *Request
	randomSum [32]byte
	bytes     uint64
}

func newStream(ctx context.Context, p *plan, q *Request) *stream {
	s := &stream{plan: p, ctx: ctx, request: q}
	_, _ = rand.Read(s.randomSum[:]) // Read never fails.
	return s
}

// Manifest returns the id and name of the saved cluster, and its epoch.
func (s *stream) Manifest() archive.Manifest {
	return archive.Manifest{ClusterID: s.catalogSource.ID, Cluster: s.catalogSource.Name, Epoch: s.Epoch()}
}

// Epoch returns the highest epoch that any source has seen.
func (s *stream) Epoch() (highest epoch.Epoch) {
	for _, source := range s.all {
		highest = max(highest, source.Epoch)
	}
	return highest
}

// Catalog returns the catalog to restore, and the Raft index and term at which it ends.
func (s *stream) Catalog() (*catalog.View, saved.Position) { return s.newCatalog, s.catalogPosition() }

// Sum returns the value that tells this stream from others. It is random instead of a hash of the
// data, so the nodes of two restores never take each other for members of one cluster.
func (s *stream) Sum() [32]byte { return s.randomSum }

// Bytes returns the total size of the states that Each has passed on.
func (s *stream) Bytes() uint64 { return s.bytes }

// Each passes the chosen state of each group to write. scratch is an empty directory that the
// sources may use. If data is lost and the request does not accept that, Each returns ErrLoss, but
// only after it has read all groups, so that one run reports all losses.
func (s *stream) Each(scratch string, write func(saved.Snapshot) error) error {
	defer s.close()
	for _, source := range s.all {
		if source.Begin != nil {
			source.Begin(scratch)
		}
	}

	for done, c := range s.choices {
		if err := context.Cause(s.ctx); err != nil {
			return err
		}
		if s.request.Progress != nil {
			s.request.Progress(done, len(s.choices))
		}
		state, err := s.open(c)
		if err != nil {
			return fmt.Errorf("group %d: %w", c.group.ID, err)
		} else if c.leftOut() {
			continue
		}
		if err := errors.Join(s.writeSnapshot(c, state, write), closeState(state)); err != nil {
			return err
		}
	}

	if r := s.result(); r.HasLoss() && !s.request.AcceptLoss {
		return ErrLoss
	}
	// Delete the groups that were left out from the catalog. Opening the states may have ruled out
	// more of them than the plan had expected.
	return s.dropLeftOut()
}

// open returns the best state of a group. Opening a state may show that it is unusable, or ends
// earlier than its source has listed. open then corrects the offer, and chooses again.
//
// If no offer is left, open returns an empty state of package kv. A group of package kv is restored
// with that state. The caller leaves out any other group.
func (s *stream) open(c *choice) (saved.State, error) {
	for best := c.best(); best != nil; best = c.best() {
		state, err := best.Open(s.ctx)
		if errors.Is(err, saved.ErrUnusable) {
			// An offer without Open is not chosen again.
			best.Open, best.Fault = nil, fmt.Sprintf("it is in %s, but %v", best.From, err)
			continue
		} else if err != nil {
			return state, err
		}

		s.notes = append(s.notes, state.Notes...)
		// A Fault says why the state ends earlier than was listed. Another offer may then
		// be better.
		if state.Fault != "" {
			best.Position, best.Fault = state.Position, state.Fault
		}
		// Use this state if its offer is still the best after that correction.
		if c.best() == best {
			return state, nil
		}
		if err := closeState(state); err != nil {
			return state, err
		}
	}
	return saved.State{Write: saved.WriteEmptyKV}, nil
}

func closeState(state saved.State) error {
	if state.Close == nil {
		return nil
	}
	return state.Close()
}

// writeSnapshot calls write with a snapshot of c's group, whose body is piped from state. The
// snapshot's History has the keyspace's revisions in the backup, if a backup is among the sources.
func (s *stream) writeSnapshot(c *choice, state saved.State, write func(saved.Snapshot) error) error {
	return byteio.Pipe(func(w io.Writer) error {
		counted := &byteio.CountingWriter{To: w}
		defer func() { s.bytes += uint64(counted.N) }()
		// Catch turns a panic of the state machine into an error.
		return guard.Catch(func() error { return state.Write(counted) })
	}, func(body io.Reader) error {
		// An index or term of 0 means empty or unknown, but a snapshot needs at least 1.
		return write(saved.Snapshot{
			Group:   c.group.ID,
			Index:   max(state.Index, 1),
			Term:    max(state.Term, 1),
			Body:    contextReader{s.ctx, body},
			History: s.history[c.group.Name],
		})
	})
}
