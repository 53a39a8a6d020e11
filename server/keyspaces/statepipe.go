package keyspaces

import (
	"context"
	"io"
	"slices"

	"flotilla/internal/admin/carry"
	"flotilla/internal/format/property"
	"flotilla/internal/format/state"
	"flotilla/internal/util/byteio"
	"flotilla/internal/util/guard"
	"flotilla/mvcc/etcdfile"
)

// This file has the stages from which restores and copies build their pipelines of states.

// copyState copies a state from r to w, and describes the result. It lets edit change the head, and
// adds the leases in added. edit returns notes for the operator.
func copyState(
	w io.Writer,
	r io.Reader,
	edit func(*state.Head) ([]string, error),
	added ...state.Lease,
) (summary etcdfile.Summary, err error) {
	counted := &byteio.CountingWriter{To: w}
	err = state.Copy(counted, r, func(h *state.Head) (err error) {
		summary.Notes, err = edit(h)
		summary.Revision, summary.HasAuth = h.Revision, h.Auth.Revision != 0
		return err
	}, added...)
	summary.Size = counted.N
	return summary, err
}

// edited returns a producer of a copy of the state that produce writes. The copy also has the
// leases in added. Its head has the properties that the table in package property gives a copy, and
// is then changed by edit.
func edited(produce producer, edit func(*state.Head) error, added ...state.Lease) producer {
	return rewritten(produce, func(_ context.Context, w io.Writer, r io.Reader) (etcdfile.Summary, error) {
		return copyState(w, r, func(h *state.Head) ([]string, error) {
			carried, err := carry.Head(property.Copy, h, nil, edit)
			return carried.Notes, err
		}, added...)
	})
}

// rewritten returns a producer that pipes the state from produce through rewrite.
func rewritten(
	produce producer,
	rewrite func(context.Context, io.Writer, io.Reader) (etcdfile.Summary, error),
) producer {
	return func(ctx context.Context, w io.Writer) (summary etcdfile.Summary, _ error) {
		produced, err := piped(ctx, produce, func(r io.Reader) (err error) {
			summary, err = rewrite(ctx, w, r)
			return err
		})
		summary.Notes = append(produced.Notes, summary.Notes...)
		return summary, err
	}
}

// piped runs produce and consume concurrently, connected by a pipe, and returns the producer's
// summary. It turns a panic in either into an error.
func piped(ctx context.Context, produce producer, consume func(io.Reader) error) (summary etcdfile.Summary, _ error) {
	err := byteio.Pipe(
		func(w io.Writer) error {
			return guard.Catch(func() (err error) {
				summary, err = produce(ctx, w)
				return err
			})
		},
		func(r io.Reader) error { return guard.Catch(func() error { return consume(r) }) },
	)
	return summary, err
}

// scanState calls scan with a reader of the state that produce writes.
func scanState(ctx context.Context, produce producer, scan func(*state.Reader) error) error {
	_, err := piped(ctx, produce, func(r io.Reader) error {
		saved, err := state.NewReader(r)
		if err != nil {
			return err
		}
		return scan(saved)
	})
	return err
}

// unfenced returns a producer of the state that produce writes, without its fences. A fence is an
// alarm which stops a keyspace's writes because another keyspace has taken them over. That is not
// true of a copy, which is an independent keyspace.
func unfenced(produce producer) producer {
	return rewritten(produce, func(_ context.Context, w io.Writer, r io.Reader) (etcdfile.Summary, error) {
		return copyState(w, r, func(h *state.Head) ([]string, error) {
			h.Alarms = slices.DeleteFunc(slices.Clone(h.Alarms), state.Alarm.IsFence)
			return nil, nil
		})
	})
}
