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
	"flotilla/internal/link"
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
