package declared_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"flotilla/client/declared"
)

func (c cluster) review(text string) *declared.Plan {
	c.t.Helper()
	f, err := declared.Parse("f", text, "")
	check(c.t, err)
	p, err := declared.Review(c.t.Context(), c.client, f)
	check(c.t, err)
	return p
}

func wantWarning(t *testing.T, what string, got []string, want string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(got), want) || want == "" && len(got) > 0 {
		t.Errorf("%s: the warnings are %q, want %q", what, got, want)
	}
}

func TestACommandGetsTheWarningsOfAFile(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c cluster) {
		c.apply(`{cluster: {settings: {compaction: 1h}}, keyspaces: [name: a, {name: own, settings: {compaction: 5000 revisions, audit-writes: on}}]}`)
		for entry, want := range map[string]string{
			"name: a, settings: {replication: 1}":           "falls from 3 to 1",
			"name: a, settings: {replication: 2}":           "one node loses the quorum",
			"name: a, settings: {compaction: 30m}":          "only the last 30m",
			"name: a, settings: {compaction: 2h}":           "",
			"name: a, settings: {compaction: off}":          "",
			"name: a, settings: {compaction: 24 revisions}": "only 24 earlier revisions",
			"name: own, settings: {compaction: 7d}":         "from 5000 revisions to 7d",
			"name: own, settings: {compaction: default}":    "only the last 1h",
			"name: own, settings: {compaction: 8760revs}":   "",
			"name: own, settings: {audit-writes: false}":    "no longer records",
			"name: a, settings: {max-txn-ops: 2}":           "locks and elections fail",
			"name: a, settings: {max-txn-ops: 3}":           "",
			"name: a, quota: 8192":                          "counts bytes",
			"name: a, quota: 500M":                          "",
			"name: a, open: true":                           "may read and change all keys",
		} {
			text := "keyspaces: [{" + entry + "}]"
			got := c.review(text).Warnings()
			wantWarning(t, entry, got, want)
			if !slices.Equal(got, c.plan(text).Warnings()) {
				t.Errorf("%s: a file gets %q, and a command %q", entry, c.plan(text).Warnings(), got)
			}
		}

		wantWarning(
			t,
			"no retention",
			c.review("cluster: {settings: {compaction: unset}}").Costs,
			"--etcd-auto-compaction-retention",
		)
		wantWarning(t, "no detours", c.review("cluster: {settings: {detours: off}}").Costs, "any detour in use ends")
		wantWarning(t, "a missing keyspace", c.review("keyspaces: [{name: b, open: true}]").Warnings(), "")
		wantWarning(t, "a wrong value", c.review("keyspaces: [{name: a, settings: {replication: 0}}]").Warnings(), "")

		p := c.plan("keyspaces: [{name: new, settings: {replication: 1, compaction: 1m, max-txn-ops: 1}}]")
		wantWarning(t, "a new keyspace", p.Notices, "locks and elections fail")
		wantWarning(t, "a new keyspace", p.Notices, "keyspace new: replication is 1, so")
		wantWarning(t, "a new keyspace gives nothing up", p.Costs, "")
	})
}

func TestASettingThatIsNotCopiedMustBeMendedBeforeASwitch(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c cluster) {
		f, err := declared.Parse("f", "keyspaces: [{name: default, settings: {read-replicas: 1}}]", "")
		check(t, err)
		p, err := declared.PrepareWhatFits(t.Context(), c.client, f)
		check(t, err)
		wantWarning(t, "too few nodes", p.Unmet, "fix that before a switch")
	})
}

func TestABareNumberNeverChangesTheCompaction(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c cluster) {
		const bare = "keyspaces: [{name: default, settings: {compaction: 24}}]"
		for _, text := range []string{
			bare, "keyspaces: [{name: new, settings: {compaction: 24}}]", "cluster: {settings: {compaction: 24}}",
		} {
			f, err := declared.Parse("f", text, "")
			check(t, err)
			_, err = declared.Prepare(t.Context(), c.client, f)
			if !errors.Is(err, declared.ErrInvalid) || !strings.Contains(err.Error(), "'24h' or '24 revisions'") {
				t.Errorf("%s: %v", text, err)
			}
			// A standby copies the value as its source shows it.
			p, err := declared.PrepareWhatFits(t.Context(), c.client, f)
			if err != nil || !slices.ContainsFunc(p.Changes, func(c declared.Change) bool { return c.To == "24" }) {
				t.Errorf("%s is not copied: %v", text, err)
			}
		}
		for what, p := range map[string]*declared.Plan{"a review": c.review(bare), "no review": {}} {
			if _, err := p.Spelling("default", "compaction", "24"); err == nil {
				t.Errorf("after %s, a command may send a bare number", what)
			}
		}

		c.apply("{cluster: {settings: {compaction: 1 revision}}, keyspaces: [{name: default, settings: {compaction: 24 revisions}}]}")
		c.wantNoChange(bare)
		_, err := c.review(bare).Spelling("default", "compaction", "24")
		check(t, err)
		got := c.plan("keyspaces: [{name: default, settings: {compaction: 1h}}]").Changes[0].ForPeople()
		if !strings.HasSuffix(got, "24 revisions -> 1h") {
			t.Errorf("people read %q", got)
		}

		dump := c.dump()
		c.apply("{cluster: {settings: {compaction: off}}, keyspaces: [{name: default, settings: {compaction: off}}]}")
		c.apply(dump)
		c.wantNoChange(bare)
		if got, _ := new(declared.Plan).Spelling("a", "compaction", " 24 revisions"); got != "24" {
			t.Errorf("%q is sent", got)
		}
	})
}
