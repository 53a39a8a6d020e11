package library_test

import (
	"bytes"
	"context"
	"io"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
	"flotilla/snapshotstream/archive"
)

// oneRecord is a shard with room for one record. A command says what becomes of it.
type oneRecord struct{ state string }

const recordHere, recordMoving, recordAbsent = "here", "moving", "absent"

func (m *oneRecord) Apply(batch []flotilla.Command) ([][]byte, error) {
	m.state = string(batch[len(batch)-1].Data)
	return make([][]byte, len(batch)), nil
}

func (m *oneRecord) Query([]byte) ([]byte, error) { return []byte(m.state), nil }

func (m *oneRecord) Freeze() (flotilla.Frozen, error) {
	return frozenRecord{strings.NewReader(m.state)}, nil
}

func (m *oneRecord) Restore(_ flotilla.Index, r io.Reader) error {
	state, err := io.ReadAll(r)
	m.state = string(state)
	return err
}

type frozenRecord struct{ io.WriterTo }

func (frozenRecord) Close() error { return nil }

// slowBackup saves a cluster of one node, and pauses between the groups 1 and 2.
func slowBackup(ctx context.Context, t *testing.T, h *flotilla.Host, pause time.Duration) string {
	path, view := filepath.Join(t.TempDir(), "backup"), h.View()
	f, err := archive.Create(path, archive.Manifest{
		ClusterID: view.Identity.ClusterID,
		Cluster:   view.Identity.ClusterName,
		Epoch:     view.Epoch,
		Saved:     time.Now().UTC().Truncate(time.Second),
	}, archive.Fresh)
	check(t, err)
	for id, more := f.Next(); more; id, more = f.Next() {
		if id == 2 {
			time.Sleep(pause)
		}
		var export bytes.Buffer
		_, err := h.Group(id).Export(ctx, &export)
		check(t, err)
		_, err = f.Add(&export)
		check(t, err)
	}
	check(t, f.Commit())
	return path
}

// lostMoves moves a record in both directions, beside backups that begin before and after each
// step, and counts the restored clusters that have lost it. keep is how long the source keeps its
// copy after the write at the target.
func lostMoves(t *testing.T, keep, backupDeadline time.Duration) (lost int) {
	c := clustertest.Start(t, 1, flotilla.Config{
		Groups:     2,
		NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return &oneRecord{recordAbsent} },
	})
	set := func(g flotilla.GroupID, state string) {
		if _, err := c.Node(1).Group(g).ProposeWait(t.Context(), []byte(state)); err != nil {
			t.Error(err)
		}
	}
	get := func(g flotilla.GroupID) string {
		state, err := c.Node(1).Group(g).QueryWait(t.Context(), nil)
		check(t, err)
		return string(state)
	}

	const step = time.Second
	for source, target := range map[flotilla.GroupID]flotilla.GroupID{1: 2, 2: 1} {
		for begin := step / 2; begin < 3*step+keep; begin += step {
			set(source, recordHere)
			set(target, recordAbsent)
			var mover sync.WaitGroup
			mover.Go(func() {
				time.Sleep(step)
				set(source, recordMoving)
				time.Sleep(step)
				set(target, recordHere)
				time.Sleep(keep)
				set(source, recordAbsent)
			})
			time.Sleep(begin)
			ctx, cancel := context.WithTimeout(t.Context(), backupDeadline)
			path := slowBackup(ctx, t, c.Node(1), backupDeadline-step/10)
			cancel()
			mover.Wait()

			c.Restore(path)
			if get(source) == recordMoving {
				set(target, recordHere)
			}
			if get(source) != recordHere && get(target) != recordHere {
				lost++
			}
		}
	}
	return lost
}

// This is the manual's way to move a record between groups.
func TestMovedRecordSurvivesABackup(t *testing.T) {
	const backupDeadline = 2 * time.Second
	synctest.Test(t, func(t *testing.T) {
		if lost := lostMoves(t, backupDeadline, backupDeadline); lost > 0 {
			t.Errorf("%d backups lack the record", lost)
		}
		if lostMoves(t, 0, backupDeadline) == 0 {
			t.Error("no backup lacks a record that is deleted right after its write, so the test shows nothing")
		}
	})
}
