package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"flotilla"
	"flotilla/raft/wire"
)

// ErrDiffers says that the commands in a backup do not lead to the state that the keyspace had.
var ErrDiffers = errors.New("the hashes differ")

// Verdict is the result of verifying one span, or one object that belongs to none.
type Verdict struct {
	Span
	// Compared counts the later bases whose hash the replay has reached. Live says that it has also reached that of the running keyspace.
	Compared int  `json:"compared"`
	Live     bool `json:"live"`
	// Err is nil if the span is sound. It is an *ObjectError, ErrDiffers, ErrNoMoment for changes that no base leads to, or that of the bucket.
	Err error `json:"-"`
}

// Verify restores every span of the keyspace with that name, or of all if it is empty, from its beginning to its end. On the way it
// compares the hash of the state with that of each later base, and with the one in live for that group, if the backup reaches it. It calls
// tell for each span. Without a name it also reads the newest snapshot of each other group.
func (r *Reader) Verify(ctx context.Context, name string, live map[wire.GroupID]flotilla.StateHash, tell func(Verdict)) error {
	lives, err := r.lives(ctx, name)
	if err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(r.unreadable)) {
		tell(Verdict{Err: r.unreadable[key]})
	}
	for _, l := range lives {
		var verdicts []Verdict
		err := reread(ctx, func() error {
			verdicts = r.verifyLife(ctx, l, live)
			for _, v := range verdicts {
				if errors.As(v.Err, new(*ObjectError)) {
					return cmp.Or(r.renew(ctx, l), v.Err)
				}
			}
			return nil
		})
		if ctx.Err() != nil || err != nil && !errors.As(err, new(*ObjectError)) {
			return cmp.Or(ctx.Err(), err)
		}
		for _, v := range verdicts {
			tell(v)
		}
	}
	if name != "" {
		return nil
	}
	snapshots, err := r.newestSnapshots(ctx)
	for _, id := range slices.Sorted(maps.Keys(snapshots)) {
		p := snapshots[id]
		tell(Verdict{Span: Span{Group: id, From: timeAt(p.Last), To: timeAt(p.Last), Bytes: p.size()}, Err: r.readPieces(ctx, []piece{p}, discard)})
	}
	return err
}

func discard(_ extent, content io.Reader) error {
	_, err := io.Copy(io.Discard, content)
	return err
}

// renew lists the pieces of l again, because they may have moved.
func (r *Reader) renew(ctx context.Context, l *life) error {
	lives, err := r.lives(ctx, l.pieces[0].Name)
	for _, now := range lives {
		if compareLives(now, l) == 0 {
			*l = *now
		}
	}
	return err
}

func (r *Reader) verifyLife(ctx context.Context, l *life, live map[wire.GroupID]flotilla.StateHash) (verdicts []Verdict) {
	chains, spans := l.chains(), l.spans()
	if _, err := choose([]*life{l}, Moment{}); len(chains) == 0 && len(l.ofKind(kindChanges)) > 0 {
		return []Verdict{{Span: Span{Name: l.pieces[0].Name, Group: l.pieces[0].Group}, Err: err}}
	}
	for i, c := range chains {
		v := Verdict{Span: spans[i]}
		v.Err = r.verifyChain(ctx, l, c, live, &v)
		// A gap before a base is the trace of an outage. Changes are shipped only where they follow something, so theirs is a loss.
		if v.Err == nil && c.beyond != nil && c.beyond.Kind == kindChanges {
			v.Err = c.gapError()
		}
		verdicts = append(verdicts, v)
	}
	return verdicts
}

// checkpoint is a hash that the state must have at an index. base is nil for that of the running keyspace.
type checkpoint struct {
	index flotilla.Index
	base  *piece
}

func (r *Reader) verifyChain(ctx context.Context, l *life, c chain, live map[wire.GroupID]flotilla.StateHash, v *Verdict) error {
	var points []checkpoint
	for _, base := range l.ofKind(kindBase) {
		if base.extent != c.base.extent && c.base.To <= base.To && base.To <= c.end.To {
			points = append(points, checkpoint{base.To, &base})
		}
	}
	running, known := live[c.base.Group]
	if known && c.base.To <= running.Index && (running.Index <= c.end.To || c.beyond == nil) {
		points = append(points, checkpoint{index: running.Index})
	}
	slices.SortStableFunc(points, func(a, b checkpoint) int { return cmp.Compare(a.index, b.index) })
	s, err := r.loadBase(ctx, c.base)
	if err != nil {
		return err
	}
	defer s.Close()
	compareBefore := func(index flotilla.Index) error {
		for ; len(points) > 0 && points[0].index < index; points = points[1:] {
			if err := r.compare(ctx, s, points[0], running.Sum, c.end.To, v); err != nil {
				return err
			}
		}
		return nil
	}
	if err := r.advance(ctx, s, c.changes, func(next change) (bool, error) { return true, compareBefore(next.Index) }); err != nil {
		return err
	}
	return compareBefore(wire.MaxNumber)
}

// compare holds s against a checkpoint. The running keyspace may be beyond the end of the backup, and then differs with good reason.
func (r *Reader) compare(ctx context.Context, s *State, p checkpoint, running [32]byte, end flotilla.Index, v *Verdict) error {
	got, err := s.sum()
	if err != nil {
		return err
	}
	if p.base == nil {
		if v.Live = got == running; !v.Live && p.index <= end {
			return fmt.Errorf("%w: of the backup and of the running keyspace, at revision %d", ErrDiffers, s.Revision)
		}
		return nil
	}
	want := sha256.New()
	err = r.readPieces(ctx, []piece{*p.base}, func(_ extent, content io.Reader) error {
		_, err := io.Copy(want, content)
		return err
	})
	if err == nil && got != [32]byte(want.Sum(nil)) {
		err = fmt.Errorf("%w: of the changes up to revision %d and of %s", ErrDiffers, s.Revision, p.base.object.Key)
	}
	if err == nil {
		v.Compared++
	}
	return err
}
