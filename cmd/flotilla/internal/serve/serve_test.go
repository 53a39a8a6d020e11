package serve

import (
	"crypto/x509"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"flotilla"
	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/testutil/testenv"
)

func TestReloadNamesWhatItDoesNotApply(t *testing.T) {
	settings := func(http, level string) []cmdline.Setting {
		return []cmdline.Setting{{Name: "data", Value: "d"}, {Name: "http", Value: http}, {Name: "log-level", Value: level}}
	}
	got := awaitingRestart(settings("127.0.0.1:7480", "info"), settings("0.0.0.0:7480", "debug"))
	if !slices.Equal(got, []string{"http"}) {
		t.Errorf("got %q, want only http", got)
	}
}

func TestEtcdClientsAreSentToTheNameThatWasGiven(t *testing.T) {
	for _, c := range []struct{ listen, bound, want string }{
		{"node1:2379", "10.0.0.1:2379", "https://node1:2379"},
		{"node1:0", "0.0.0.0:4000", "https://node1:4000"},
		{"[fd00::1]:2379", "[fd00::1]:2379", "https://[fd00::1]:2379"},
		{":2379", "[::]:2379", "https://peer1:2379"},
	} {
		if got := (etcdOptions{addr: c.listen}).url(c.bound, flotilla.Config{Listen: "peer1:7400"}); got != c.want {
			t.Errorf("%s: got %s, want %s", c.listen, got, c.want)
		}
	}
}

// The pods of the Helm chart share their settings, and must not all give up their data.
func TestStartEmptyActsOnlyAtTheNodeThatItNames(t *testing.T) {
	for _, c := range []struct {
		value, want string
		valid       bool
	}{
		{"2:monday", "monday", true},
		{"3:monday", "", true},
		{"", "", true},
		{"monday", "", false},
		{"2", "", false},
		{"true", "", false},
	} {
		s := &cmdline.Settings{All: []cmdline.Setting{{Name: "start-empty", Value: c.value}}}
		if got := readStartEmpty(s, 2, ""); got != c.want || (s.Err() == nil) != c.valid {
			t.Errorf("%q at node 2 gives the label %q and the error %v", c.value, got, s.Err())
		}
	}
}

// Read as one value, a list would be a new label for its first node, which may be healthy.
func TestStartEmptyRefusesAList(t *testing.T) {
	dir := t.TempDir()
	if err := aside.UseLabel(dir, "Jan 3, 2027"); err != nil {
		t.Fatal(err)
	}
	read := func(value string) (string, error) {
		s := &cmdline.Settings{All: []cmdline.Setting{{Name: "start-empty", Value: value}}}
		label := readStartEmpty(s, 2, dir)
		return label, s.Err()
	}
	for _, list := range []string{
		"2:monday,3:tuesday", "3:tuesday,2:monday", "2:monday, 3:tuesday", "2:monday 3:tuesday",
		"2:monday;3:tuesday", "2:monday\n3:tuesday", `2:monday, "3:tuesday"`, "2:monday, 3: tuesday",
		"[2:monday, 3:tuesday]", "2:monday,", "2:1 3:2", "2:10,12:11", "2:2027-01-03 12:2027-01-04",
		"2:2027-01-03 14:22 3:tuesday", "2:monday,3", "2:monday,tuesday", "2:monday,3=tuesday", "2:monday/3:tuesday",
	} {
		if label, err := read(list); label != "" || err == nil || !strings.Contains(err.Error(), "takes one value") {
			t.Errorf("%q gives the label %q and the error %v", list, label, err)
		}
	}
	for _, want := range []string{
		"2027-01-03T14:22:42+01:00", "Sun Jan  3 14:22:42 UTC 2027", "2027-01-03 14:22", "14:22",
		"2027-01-03 14:22+01:00", "Jan 3 2:05PM",
		"Jan 3, 2027", // It has acted.
	} {
		if label, err := read("2:" + want); label != want || err != nil {
			t.Errorf("the label %q gives %q and the error %v", want, label, err)
		}
	}
	if label, err := read("3:Jan 3, 9:15"); label != "" || err != nil {
		t.Errorf("another node's label gives %q and the error %v", label, err)
	}
}

func TestStartEmptyFindsTheIDOfARestartInTheCatalog(t *testing.T) {
	dir := t.TempDir()
	plan := bootstrap.Plan{
		Name: "test", Authority: &x509.Certificate{}, Nodes: map[flotilla.NodeID]string{1: "a:1"},
		Groups: 1, Replication: 1,
	}
	c, err := catalog.Open(filepath.Join(dir, "catalog.db"), catalog.Options{})
	testenv.Must(t, err)
	testenv.Must(t, c.Bootstrap(plan.Of(1)))
	testenv.Must(t, c.Close())

	for value, want := range map[string]string{"1:monday": "monday", "2:monday": ""} {
		s := &cmdline.Settings{All: []cmdline.Setting{{Name: "start-empty", Value: value}}}
		if got := readStartEmpty(s, 0, dir); got != want {
			t.Errorf("%q at node 1 gives the label %q", value, got)
		}
	}
}

func TestAFounderMayJoinOnlyWithStartEmpty(t *testing.T) {
	for _, c := range []struct {
		value        string
		valid, joins bool
	}{{"2:monday", true, true}, {"3:monday", true, false}, {"", false, true}} {
		s := &cmdline.Settings{All: []cmdline.Setting{{Name: "start-empty", Value: c.value}, {Name: "join"}}}
		node := flotilla.Config{Bootstrap: true, Join: []string{"a:1"}, StartEmpty: readStartEmpty(s, 2, "")}
		settleJoin(s, &node)
		if (s.Err() == nil) != c.valid || (len(node.Join) > 0) != c.joins {
			t.Errorf("%q at node 2 leaves --join %v, and the error %v", c.value, node.Join, s.Err())
		}
	}
}
