package helm

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/client"
	"flotilla/raft/wire"
)

// noteLater changes the roster as the job of a later upgrade does that has a further keyspace.
func (w *testEnv) noteLater() error {
	list, err := w.readRoster(w.Context())
	if err != nil {
		return err
	}
	list.Keyspaces = map[string]bool{"later": true}
	return w.writeRoster(w.Context(), list)
}

func TestAJobThatHasWaitedKeepsWhatAnotherHasWritten(t *testing.T) {
	t.Parallel()
	finish := func(w *disasterEnv) error { return w.Finish(w.Context()) }
	for name, c := range map[string]struct {
		before func(*disasterEnv)
		job    func(*disasterEnv) error
		want   error
	}{
		"finish after a recovery": {job: finish, before: func(w *disasterEnv) {
			w.lose(1, 2)
			w.must(w.recover(time.Now()))
			for _, id := range []wire.NodeID{102, 103} {
				w.members = append(w.members, client.NodeStatus{ID: id, State: "up"})
			}
		}},
		"finish of an installation": {job: finish, before: func(w *disasterEnv) {
			list, err := w.readRoster(w.Context())
			w.must(err)
			list.Founding = true
			w.must(w.writeRoster(w.Context(), list))
		}},
		"prepare": {before: func(*disasterEnv) {}, job: func(w *disasterEnv) error { return w.Prepare(w.Context(), 4) }},
		"recover": {
			before: func(w *disasterEnv) { w.lose(1, 2) },
			job:    func(w *disasterEnv) error { return w.recover(time.Now()) },
			want:   errRosterChanged,
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newDisasterEnv(t)
			c.before(w)
			dial := w.Dial
			w.Dial = func(ctx context.Context, config client.Config) (Nodes, error) {
				w.Dial = dial
				w.must(w.noteLater())
				return dial(ctx, config)
			}
			if err := c.job(w); !errors.Is(err, c.want) {
				t.Fatalf("got %v, want %v", err, c.want)
			}
			list, err := w.readRoster(t.Context())
			w.must(err)
			if !list.Keyspaces["later"] || list.Founding || list.Disaster.Unfinished != "" {
				t.Errorf("the roster is %s", list.stored)
			}
		})
	}
}

func TestAChangeJustBeforeTheWriteOfTheRosterIsNoticed(t *testing.T) {
	w := newTestEnv(t)
	var armed atomic.Bool
	w.read = func(string) {
		if armed.Swap(false) {
			if err := w.noteLater(); err != nil {
				t.Error(err)
			}
		}
	}
	list := &roster{}
	list.setReplicas(1)
	w.must(w.writeRoster(t.Context(), list))
	armed.Store(true)
	if err := w.writeRoster(t.Context(), list); !errors.Is(err, errRosterChanged) {
		t.Errorf("got %v", err)
	}
}
