package server

import (
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/selection"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

func TestConcurrentPartialSurveysShareOneThatCoversEach(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var shared partialSurveys
		run := func(all selection.Set) *protocol.Status {
			time.Sleep(time.Second) // as if a peer were slow
			return &protocol.Status{Cluster: strings.Join(all.Names, " ")}
		}
		var asking sync.WaitGroup
		for i := range 16 {
			asking.Go(func() {
				time.Sleep(time.Duration(i) * time.Millisecond) // most arrive during a survey
				name := fmt.Sprint("team-", i)
				got := shared.shareFor(selection.Names(name), run).Cluster
				if !slices.Contains(strings.Fields(got), name) {
					t.Errorf("the request for %s got the survey of %q", name, got)
				}
			})
		}
		asking.Wait()
		if surveys := shared.begun.Load(); surveys != 2 || len(shared.wanted) > 0 {
			t.Errorf("%d surveys were made, and %d selections are left", surveys, len(shared.wanted))
		}
	})
}

func TestPartialSurveyAsksAgainIfTheNameHasPassedToAnotherGroup(t *testing.T) {
	for holder, want := range map[wire.GroupID]string{7: "[[7]]", 9: "[[7] [7 9]]"} {
		var asked [][]wire.GroupID
		partialRound(selection.Names("a").Union(selection.Groups(7)), func(set selection.Set) *protocol.Status {
			asked = append(asked, set.Groups)
			return &protocol.Status{Keyspaces: []protocol.KeyspaceStatus{{Name: "a", Group: holder}}}
		})
		if got := fmt.Sprint(asked); got != want {
			t.Errorf("with the name at group %d, the nodes were asked for %s, want %s", holder, got, want)
		}
	}
}

func TestPartialStatusOverHTTPDoesNotJudgeTheCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startAuditedNode(t)
		admin := n.dial(pki.AllRights())
		for i := range 3 {
			must[wire.GroupID](t)(admin.CreateKeyspace(t.Context(), fmt.Sprint("team-", i)))
		}
		orFatal(t, admin.SetKeyspaceSuspended(t.Context(), "team-0", true))

		for _, c := range []struct {
			query, text string
			times       int
		}{
			{"keyspace=team-2", `"verdict":"healthy"`, 1},
			{"keyspace=team-2", `"keyspace_suspended"`, 1},
			{"keyspace=team-2&partial", `"verdict":"partial"`, 1},
			{"keyspace=team-2&partial", `"keyspace_suspended"`, 0},
			{"keyspace=team-2&partial", `"name"`, 1},
			{"keyspace=team-2&partial", `"count":3`, 1},
			{"keyspace=team-2&partial&causes", "bad_request", 1},
			{"partial", "bad_request", 1},
		} {
			w := httptest.NewRecorder()
			n.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/v1/status?"+c.query, nil))
			if got := strings.Count(w.Body.String(), c.text); got != c.times {
				t.Errorf("?%s has %q %d times, want %d: %s", c.query, c.text, got, c.times, w.Body)
			}
		}
	})
}

func TestPartialSurveysRepeatOnlyOnceForWhatPersists(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var shared surveys
		for i, step := range []struct {
			group      wire.GroupID
			state      string
			isRepeated bool
		}{
			{7, protocol.ReplicaLagging, true},
			{8, "", false},
			{7, protocol.ReplicaLagging, false},
			{7, "", false},
			{7, protocol.ReplicaLagging, true},
			{7, protocol.ReplicaUnknown, true},
			{8, protocol.ReplicaUnknown, false},
		} {
			rounds := 0
			round := func() *protocol.Status {
				rounds++
				replicas := []protocol.ReplicaStatus{{Node: 1, State: step.state}}
				group := protocol.GroupStatus{ID: step.group, Voters: []wire.NodeID{1}, Replicas: replicas}
				return &protocol.Status{Groups: []protocol.GroupStatus{group}}
			}
			shared.settle(t.Context(), round, transientReplicas)
			if (rounds > 1) != step.isRepeated {
				t.Errorf("survey %d takes %d rounds", i, rounds)
			}
		}
	})
}
