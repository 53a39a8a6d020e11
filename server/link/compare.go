package link

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/fair"
	"flotilla/server/link/source"
)

// Differs is the reason that is recorded in a keyspace's link when a comparison finds that the
// keyspace differs from its source.
const Differs Kind = "link_differs"

// CompareOptions say how much to compare.
type CompareOptions struct {
	// Hash also compares a checksum of the history. While the source's etcd member computes it,
	// that member applies no writes.
	Hash bool
}

// Comparison is the result of comparing a keyspace with its source.
type Comparison struct {
	// Revision is the revision at which the keys were compared.
	Revision int64
	// These count what was found equal. Bytes is the size of the keys and their values.
	Keys, Bytes          int64
	Leases, Users, Roles int
	// Hashed says that the checksums of both histories were compared and are equal. Hash is then
	// that checksum.
	Hashed bool
	Hash   uint32
	Took   time.Duration
	// Notes tell the operator what was left out or corrected.
	Notes []string
	// Difference is the first difference found, or nil if both sides are equal.
	Difference *Difference `record:"-"`
}

// Difference is something in which a keyspace differs from its source.
type Difference struct {
	// Kind says what differs. For a key it is "missing", "extra", "value", "revisions" or "lease".
	// Otherwise it is "leases", "users", "roles", "hash" or "diverged".
	Kind string
	Key  []byte
	// Detail is a sentence. It may name a key, but never shows a value.
	Detail string
}

// compareReply is a Comparison on its way between nodes. It carries the difference by value,
// because the encoding has no nil pointers. An empty Kind stands for no difference.
type compareReply struct {
	Comparison Comparison
	Difference Difference
}

// compareService forwards a request for a comparison to the keyspace's leader, where serveCompare
// answers it.
var compareService = newLeaderService[CompareOptions, compareReply]("link.compare")

// Compare compares a keyspace with its source. If the keyspace still follows the source, the result
// is recorded in its link, the replicated state that describes the following. A difference is not
// an error.
func (m *Manager) Compare(ctx context.Context, id flotilla.GroupID, o CompareOptions) (Comparison, error) {
	reply, err := compareService.call(ctx, m, id, o)
	if reply.Difference.Kind != "" {
		reply.Comparison.Difference = &reply.Difference
	}
	return reply.Comparison, err
}

func (r *runner) serveCompare(ctx context.Context, o CompareOptions) (compareReply, error) {
	c, err := r.compare(ctx, o, stopCopy)
	switch {
	case err == nil:
		reply := compareReply{Comparison: c}
		if c.Difference != nil {
			reply.Difference = *c.Difference
		}
		return reply, nil
	case r.ctx.Err() != nil, errors.Is(err, mvccwire.ErrLinkChanged):
		// The leadership or the link has changed. The replica may learn of a new leader before the
		// runner's context has ended, and then refuses the runner's commands with ErrLinkChanged.
		return compareReply{}, errInterrupted
	}
	return compareReply{}, conflictf("the comparison has no result: %v", err)
}

// compareProgress has a gate that lets one comparison of a link run at a time, and counts the keys
// that the running one has compared.
type compareProgress struct {
	gate *fair.Gate
	keys atomic.Int64
}

// comparer runs one comparison of the copy with its source. It belongs to the runner r, which runs
// at the keyspace's leader and replays the source's writes. The comparer waits until the copy has
// caught up. It then compares the keys, the leases, the users and, on request, a hash of the
// history. A difference puts the link into the state Diverged.
//
// A keyspace whose link has diverged serves no reads, so a false alarm is an outage. Both sides
// keep changing, and three things look like a difference without being one:
//
//   - A read that overlaps a compaction can miss keys. If it is repeated, it fails as compacted
//     instead. So each difference must show twice.
//   - A source that was just restored has another history, but the copy is good. So both reads must
//     fall into one session, which is one watch at a member of the source. A session begins by
//     verifying the source's history, and a restore ends it.
//   - Leases and users cannot be read at a given revision, and reach the copy by polling. They are
//     brought up to date first, and count as different only if the source has provably not
//     changed since.
//
// An uncertain result is returned as an error. Like a difference, it keeps the keyspace from
// switching, that is, from taking over from the source. But it leaves the link as it is.
type comparer struct {
	r *runner
	// following says that the copy still follows its source. Otherwise the two can be compared only
	// at the last revision that was copied.
	following    bool
	onDifference onDifference
	result       Comparison
}

// onDifference says what a comparison does if it finds a difference.
type onDifference int

const (
	stopCopy   onDifference = iota // the link diverges, and the keyspace stops serving
	onlyReport                     // the link stays as it is
)

// errRaced says that the source changed during a step of a comparison, so the step should be
// repeated.
var errRaced = errors.New("the source kept changing")

// compare runs one comparison, once no other is running for this link. The state of the link
// decides how much can be compared.
func (r *runner) compare(ctx context.Context, o CompareOptions, then onDifference) (Comparison, error) {
	if err := r.comparing.gate.Acquire(ctx, 1); err != nil {
		return Comparison{}, fmt.Errorf("wait for another comparison: %w", err)
	}
	defer r.comparing.gate.Release(1)
	defer r.comparing.keys.Store(0)

	began, l := time.Now(), r.link()
	c := &comparer{r: r, following: l.State == linkwire.Following, onDifference: then}
	var err error
	switch l.State {
	case linkwire.Following:
		err = c.compareFollowing(ctx, o)
	case linkwire.Switched, linkwire.Diverged:
		err = c.compareStopped(ctx, o, l)
	default:
		err = fmt.Errorf("the keyspace is %v: try again when `flotilla keyspace show` says that it follows", l.State)
	}
	if err != nil {
		return Comparison{}, err
	}
	c.result.Took = time.Since(began)
	return c.result, nil
}

// compareFollowing compares a keyspace that still follows its source. It stops at the first
// difference, and records the result in the link.
func (c *comparer) compareFollowing(ctx context.Context, o CompareOptions) (err error) {
	c.result.Revision, err = c.catchUp(ctx)
	if err != nil {
		return err
	}

	steps := []compareStep{c.compareKeys, c.compareLeases, c.compareUsers}
	if o.Hash {
		steps = append(steps, c.compareHashes)
	}

	for _, step := range steps {
		d, err := step(ctx)
		if err != nil {
			return err
		} else if d != nil {
			return c.recordDifference(ctx, d)
		}
	}
	// Record in the link that both sides were equal at this revision.
	_, err = c.r.change(ctx, linkwire.Change{Step: linkwire.Compared, Revision: c.result.Revision})
	return err
}

// recordDifference marks the link as diverged, unless the comparison only reports. The stored
// reason names no key, because status is shown to people who may not read the keyspace.
func (c *comparer) recordDifference(ctx context.Context, d *Difference) error {
	c.result.Difference = d
	if c.onDifference == onlyReport {
		// No switch may rely on an earlier comparison any longer.
		_, err := c.r.change(ctx, linkwire.Change{Step: linkwire.Compared})
		return err
	}
	reason := d.Detail
	// The detail of a difference in the hash names no key, and can be stored as it is.
	if d.Kind != "hash" {
		reason = fmt.Sprintf("a comparison at revision %d found a difference (%s)", c.result.Revision, d.Kind)
	}
	if err := c.r.diverge(ctx, Differs, reason); err != nil {
		return fmt.Errorf("%s, but the link could not be marked as diverged: %w", d.Detail, err)
	}
	return nil
}

// compareStopped compares a keyspace that no longer takes the source's changes, because it has
// switched or diverged. It compares the keys at the last revision that was copied, which after a
// switch is l.Final. It records nothing.
func (c *comparer) compareStopped(ctx context.Context, o CompareOptions, l linkwire.Link) (err error) {
	c.result.Revision = l.Final
	if l.State == linkwire.Diverged {
		c.result.Revision = c.r.revision()
	}

	c.notef("the keyspace has %v, so leases, users and later revisions were not compared", l.State)
	d, err := c.compareKeys(ctx)
	if d == nil && err == nil && o.Hash {
		d, err = c.compareHashes(ctx)
	}

	switch {
	case l.State == linkwire.Diverged && d == nil && (err == nil || isCompacted(err)):
		// A diverged link never compares as equal. If no difference was found, report the
		// recorded one.
		d = &Difference{Kind: "diverged", Detail: "the keyspace has diverged from its source: " + l.Reason}
		err = nil
	case isCompacted(err):
		err = fmt.Errorf("the keyspace has switched, and revision %d, the last that both sides had, is compacted",
			l.Final)
	}
	c.result.Difference = d
	return err
}

// compareStep compares one part of the data, such as keys or leases. It returns the first
// difference, or nil.
type compareStep func(context.Context) (*Difference, error)

// sameAs reports whether two runs of one step have found the same difference. Kind and Key do not
// suffice, because only Detail says how the two sides differ. So a Detail must have nothing that
// varies between runs, such as a time.
func (d *Difference) sameAs(other *Difference) bool { return d.Detail == other.Detail }

// confirmed runs step, and returns a difference only if a second run in the same session finds
// it too.
func (c *comparer) confirmed(ctx context.Context, step compareStep) (*Difference, error) {
	// s is the current session, or nil if there is none whose history has been verified.
	s := c.r.verified.Load()
	first, err := step(ctx)
	if first == nil || err != nil {
		return nil, err
	}

	// If the source was restored, the session's watch is broken. Catching up notices that, and ends
	// the session.
	if _, err := c.catchUp(ctx); err != nil {
		return nil, err
	}

	second, err := step(ctx)
	if err != nil {
		return nil, err
	}
	if second == nil || !second.sameAs(first) {
		return nil, errRaced
	}
	if c.following && (s == nil || s.ctx.Err() != nil) {
		// The session has not lasted through both runs.
		return nil, errRaced
	}
	return second, nil
}

// confirmedWithRetry calls c.confirmed, and calls it again if the source has changed meanwhile, up
// to compareTries times in all. what names the data for the error.
func (c *comparer) confirmedWithRetry(ctx context.Context, what string, step compareStep) (*Difference, error) {
	for range compareTries {
		if d, err := c.confirmed(ctx, step); !c.raced(err) {
			return d, err
		}
	}
	return nil, fmt.Errorf("%w while its %s were compared: try again", errRaced, what)
}

// raced reports whether a step failed only because the source changed, so that it can be repeated.
func (c *comparer) raced(err error) bool {
	return errors.Is(err, errRaced) || (c.following && isCompacted(err))
}

func isCompacted(err error) bool {
	return errors.Is(err, mvccwire.ErrCompacted) || source.KindOf(err) == source.Compacted
}

// catchUp waits until the copy has the source's present revision, and returns that revision. If the
// copy no longer follows, it returns the revision that is being compared.
func (c *comparer) catchUp(ctx context.Context) (int64, error) {
	if !c.following {
		return c.result.Revision, nil
	}
	ctx, cancel := context.WithTimeout(ctx, compareCatchUp)
	defer cancel()
	return c.r.catchUp(ctx)
}

// withSource calls do with a client of the source. While the copy follows, the client talks to the
// member whose history the current session has verified. Otherwise it talks to any member.
func (c *comparer) withSource(ctx context.Context, do func(context.Context, *source.Client) error) error {
	if c.following {
		return c.r.withMember(ctx, do)
	}
	return do(ctx, c.r.source)
}

// callCopy sends one of etcd's requests to the local replica of the copy, and decodes the response
// into into. Inspect makes the replica answer even if its link is in a state that serves no reads.
func (r *runner) callCopy(ctx context.Context, op mvccwire.Op, request, into proto.Message) error {
	message, err := proto.Marshal(request)
	if err != nil {
		return err
	}
	return r.queryCopy(ctx, linkwire.Inspect(mvccwire.Request(op, message)), into)
}

// queryCopy is like callCopy, but takes a query that is already encoded, and does not add Inspect.
func (r *runner) queryCopy(ctx context.Context, query []byte, into proto.Message) error {
	encoded, err := r.group.QueryStale(ctx, query)
	if err != nil {
		return err
	}
	answer, err := mvccwire.ReadAnswer(encoded)
	if err != nil {
		return err
	}
	return proto.Unmarshal(answer.Message, into)
}

func (c *comparer) notef(format string, args ...any) {
	if note := fmt.Sprintf(format, args...); !slices.Contains(c.result.Notes, note) {
		c.result.Notes = append(c.result.Notes, note)
	}
}
