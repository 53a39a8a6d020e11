//go:build integration

package link_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/quictransport/pki"
	"flotilla/server/link"
)

// leaderWait is the limit that the commands have by default.
const leaderWait = 5 * time.Second

// longRequests are requests without a timeout, by name.
type longRequests map[string]func(context.Context) error

// requestsToCopy returns the requests that need the quorum of the keyspace "copy".
func (w *testCluster) requestsToCopy(c *client.Client) longRequests {
	id := w.id()
	return longRequests{
		"switch": func(ctx context.Context) error {
			_, err := ops.PlanSwitch.Call(ctx, c, ops.SwitchRequest{Keyspace: "copy", IgnoreWriters: true})
			return err
		},
		"copy": func(ctx context.Context) error {
			_, err := c.CopyKeyspace(ctx, "copy", "second", 0)
			return err
		},
		"export": func(ctx context.Context) error {
			_, err := c.ExportKeyspace(ctx, "copy", io.Discard)
			return err
		},
		"save": func(ctx context.Context) error {
			return c.Export(ctx, id, func(r io.Reader) error {
				_, err := io.Copy(io.Discard, r)
				return err
			})
		},
	}
}

// wantOutcome runs the requests concurrently. Each must end with want, within twice leaderWait.
func (requests longRequests) wantOutcome(t *testing.T, want error) {
	ctx, cancel := context.WithTimeout(ops.WithLeaderWait(t.Context(), leaderWait), time.Minute)
	defer cancel()
	var running sync.WaitGroup
	for name, request := range requests {
		running.Go(func() {
			began := time.Now()
			err := request(ctx)
			took := time.Since(began)
			if !errors.Is(err, want) || took > 2*leaderWait {
				t.Errorf("%s, after %v: %v, want %v", name, took, err, want)
			}
		})
	}
	running.Wait()
}

// Of five nodes, three have the keyspace. They are lost one after the other, and group 0 loses its
// quorum with the third.
func TestLongRequestsWaitForAnElectionButNotForALostQuorum(t *testing.T) {
	simulate(t, 5, func(t *testing.T, w *testCluster) {
		const timeToNotice = 10 * time.Second
		w.put("a", "1")
		w.follow(link.Options{})
		time.Sleep(timeToNotice)
		c := w.Client()
		var file bytes.Buffer
		w.ok(c.ExportKeyspace(t.Context(), "copy", &file))
		requests := w.requestsToCopy(c)

		leader := w.Leader("copy")
		g, _ := w.running().Host.View().FindGroup(w.id())
		followers := slices.DeleteFunc(slices.Clone(g.Members.Voters), func(n flotilla.NodeID) bool { return n == leader })
		w.Kill(leader)
		// A switch is left out: it is not repeated once it may have reached the dead leader.
		repeatable := maps.Clone(requests)
		delete(repeatable, "switch")
		repeatable.wantOutcome(t, nil)

		requests["copy"] = func(ctx context.Context) error {
			_, err := c.CopyKeyspace(ctx, "copy", "third", 0)
			return err
		}
		w.Kill(followers[0])
		time.Sleep(timeToNotice)
		requests.wantOutcome(t, client.ErrUnavailable)

		requests["import"] = func(ctx context.Context) error {
			_, err := c.ImportKeyspace(ctx, "imported", &file, 0)
			return err
		}
		w.Kill(followers[1])
		time.Sleep(timeToNotice)
		requests.wantOutcome(t, client.ErrUnavailable)
	})
}

// interlude is an empty reader that calls a function when it is read.
type interlude func()

func (f interlude) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

// Group 0 loses its quorum while the file is being sent, after the node has accepted the import.
func TestImportThatLosesGroup0MidwayEnds(t *testing.T) {
	for _, bump := range []int64{0, 1000} {
		simulate(t, 3, func(t *testing.T, w *testCluster) {
			c, err := client.Direct(w.NativeConfig(1, pki.AllRights()))
			w.ok(c, err)
			defer c.Close()
			var file bytes.Buffer
			w.ok(c.ExportKeyspace(t.Context(), "default", &file))
			importFrom := func(ctx context.Context, r io.Reader) (client.Imported, error) {
				if bump == 0 {
					return c.ImportKeyspace(ctx, "imported", r, 0)
				}
				return c.RestoreKeyspace(ctx, "imported", r, client.RestoreOptions{Bump: bump})
			}
			loseQuorum := interlude(func() {
				time.Sleep(time.Second)
				w.Kill(2)
				w.Kill(3)
			})

			ctx, cancel := context.WithTimeout(ops.WithLeaderWait(t.Context(), leaderWait), 2*time.Minute)
			defer cancel()
			began := time.Now()
			half := int64(file.Len() / 2)
			rest := bytes.NewReader(file.Bytes())
			_, err = importFrom(ctx, io.MultiReader(io.LimitReader(rest, half), loseQuorum, rest))
			took := time.Since(began)
			if !errors.Is(err, client.ErrUnavailable) || took > 30*time.Second {
				t.Fatalf("with a bump of %d, after %v: %v", bump, took, err)
			}

			w.Restart(2)
			time.Sleep(10 * time.Second)
			w.ok(importFrom(t.Context(), &file))
		})
	}
}
