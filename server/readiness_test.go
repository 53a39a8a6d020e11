package server

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/quictransport/pki"
	"flotilla/raft"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// keyspace is the only group in these tests that is a keyspace.
const keyspace = 40

func isKeyspace(id wire.GroupID) bool { return id == keyspace }

// A node that knows no leader of any of its groups is not ready; nor is one that leads a group
// which makes no progress. A group in the middle of an election is only named.
func TestReadiness(t *testing.T) {
	led := func(id wire.GroupID, by wire.NodeID) flotilla.GroupStatus {
		return flotilla.GroupStatus{ID: id, Leader: by}
	}
	here := func(id wire.GroupID, stuck error) flotilla.GroupStatus {
		return flotilla.GroupStatus{ID: id, Leader: 1, Role: raft.Leader, Stuck: stuck}
	}
	broken := flotilla.GroupStatus{ID: 3, Leader: 2, Err: errors.New("quarantined")}
	many := func(stuck error) (all []flotilla.GroupStatus) {
		for id := wire.GroupID(30); id > 0; id-- {
			all = append(all, here(id, stuck))
			all[len(all)-1].Leader = wire.NoNode
		}
		return all
	}
	const sixteen = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16"
	for name, c := range map[string]struct {
		replicas          []flotilla.GroupStatus
		leaders, progress string
		asleep            int
		note              string
	}{
		"nothing here":        {},
		"all led elsewhere":   {replicas: []flotilla.GroupStatus{led(0, 2), led(1, 3)}},
		"an election":         {replicas: []flotilla.GroupStatus{led(0, 2), led(1, 0)}, note: "none known of group 1"},
		"the rest sleeps":     {replicas: []flotilla.GroupStatus{led(0, 0)}, asleep: 1, note: "none known of group 0"},
		"no leader":           {replicas: []flotilla.GroupStatus{led(0, 0), led(1, 0)}, leaders: "none known of groups 0, 1"},
		"no leader but lost":  {replicas: []flotilla.GroupStatus{led(0, 0), broken}, leaders: "none known of group 0"},
		"many":                {replicas: many(nil), leaders: "none known of groups " + sixteen + " and 14 more"},
		"led here":            {replicas: []flotilla.GroupStatus{here(0, nil), led(1, 2)}},
		"stuck":               {replicas: []flotilla.GroupStatus{here(0, nil), here(1, errors.New("no space"))}, progress: "no space"},
		"a keyspace is stuck": {replicas: []flotilla.GroupStatus{here(0, nil), here(keyspace, errors.New("hangs"))}},
		"stuck, two": {
			replicas: []flotilla.GroupStatus{here(0, errors.New("no space")), here(1, errors.New("hangs"))},
			progress: "no space; so group 1",
		},
	} {
		text := func(c Check) string {
			if c.Err == nil {
				return ""
			}
			return c.Err.Error()
		}
		leaders := leadersKnown(c.replicas, c.asleep)
		progress := ledGroupsProgress(c.replicas, 0, isKeyspace)
		if text(leaders) != c.leaders || text(progress) != c.progress || leaders.Note != c.note {
			t.Errorf("%s: leaders %+v, progress %+v", name, leaders, progress)
		}
	}
}

// Each problem of a node shows in one check, with its reason.
func TestChecksNameTheProblem(t *testing.T) {
	for want, c := range map[string]struct {
		health flotilla.Health
		left   time.Duration
	}{
		"+replicas: until group 0 has a leader":                 {flotilla.Health{Rebuilding: []wire.GroupID{2}, Frozen: true}, pki.NodeValidity},
		"-replicas: this node does not vote yet in groups 0, 2": {flotilla.Health{Rebuilding: []wire.GroupID{0, 2}}, pki.NodeValidity},
		"-disk: full": {flotilla.Health{Disk: errors.New("full")}, pki.NodeValidity},
		"+certificate: the certificate of node 1 expires": {left: time.Hour},
		"-certificate: the certificate of node 1 expired": {left: -time.Hour},
	} {
		var got []string
		report := healthOf(
			c.health,
			nil,
			multiraft.Totals{},
			pki.Expiry{At: time.Now().Add(c.left), Holder: pki.NodeName("test", 1)},
			isKeyspace,
		)
		for _, check := range report.Checks {
			if check.Err != nil {
				got = append(got, "-"+check.Name+": "+check.Err.Error())
			} else if check.Note != "" && check.Name != "progress" {
				got = append(got, "+"+check.Name+": "+check.Note)
			}
		}
		if len(got) != 1 || !strings.HasPrefix(got[0], want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// The node may have the only intact replica of the keyspace, while the two others are unready until
// they have fetched its state.
func TestKeyspaceWithoutALeaderIsOnlyNamed(t *testing.T) {
	replicas := []flotilla.GroupStatus{{ID: 0, Leader: 2}, {ID: keyspace}}
	health := flotilla.Health{Leaderless: []wire.GroupID{keyspace}}
	leaders := healthOf(health, replicas, multiraft.Totals{}, pki.Expiry{}, isKeyspace).Checks[0]
	if leaders.Err != nil || leaders.Note != "none known of group 40" {
		t.Errorf("the check is %+v", leaders)
	}
}

// A replica that is out of service is always named. Only that of group 0 takes the traffic from
// its node.
func TestReplicaOutOfServiceIsNotHidden(t *testing.T) {
	for _, id := range []wire.GroupID{0, 3} {
		c := inService([]flotilla.GroupStatus{{ID: 1}, {ID: id, Err: errors.New("quarantined"), LeftBehind: true}})
		if (c.Err != nil) != (id == 0) || c.Note != fmt.Sprint("out of service in group ", id) {
			t.Errorf("group %d: the check is %+v", id, c)
		}
	}
}

func TestGroupsWithoutAMajorityFailOnlyAnIsolatedNode(t *testing.T) {
	for _, isolated := range []bool{false, true} {
		health := flotilla.Health{Leaderless: []wire.GroupID{0, 1}, Frozen: true, Isolated: isolated}
		report := healthOf(
			health,
			[]flotilla.GroupStatus{{ID: 0}, {ID: 1}},
			multiraft.Totals{},
			pki.Expiry{},
			isKeyspace,
		)
		c := report.Checks[0]
		if (c.Err != nil) != isolated || !strings.Contains(fmt.Sprint(c.Err, c.Note), "none known of groups 0, 1") {
			t.Errorf("isolated: %v, and the check is %+v", isolated, c)
		}
	}
}

func TestRefusalNamesARevertedDirectory(t *testing.T) {
	wasReady := make(chan struct{})
	close(wasReady)
	for otherwise, ready := range map[wire.Code]chan struct{}{wire.CodeNoLeader: nil, wire.CodeStopped: wasReady} {
		err := whyNotServing(nil, flotilla.ErrReverted, ready)
		if wire.CodeOf(err) != wire.CodeStorage || !errors.Is(err, flotilla.ErrReverted) {
			t.Errorf("reverted: %v", err)
		}
		if err := whyNotServing(nil, wire.ErrNoSpace, ready); wire.CodeOf(err) != otherwise {
			t.Errorf("full: %v", err)
		}
	}
}

func TestNodeIsUnreadyOnlyIfNoGroupWorks(t *testing.T) {
	failed := func(id wire.GroupID) flotilla.GroupStatus {
		return flotilla.GroupStatus{ID: id, Err: errors.New("unknown command")}
	}
	leftBehind := failed(2)
	leftBehind.LeftBehind = true
	for name, c := range map[string]struct {
		second  flotilla.GroupStatus
		name    string
		unready bool
	}{
		"both have stopped":      {second: failed(2), unready: true},
		"one works here":         {second: flotilla.GroupStatus{ID: 2}},
		"one goes on elsewhere":  {second: leftBehind},
		"one has no replica":     {second: flotilla.GroupStatus{ID: 0}},
		"one belongs to tenants": {second: failed(2), name: "team"},
	} {
		view := &catalog.View{Groups: []catalog.Group{{ID: 0}, {ID: 1}, {ID: 2, Name: c.name}}}
		if err := allGroupsStopped(view, []flotilla.GroupStatus{c.second, failed(1)}); (err != nil) != c.unready {
			t.Errorf("%s: %v", name, err)
		}
	}
}
