package advice

import (
	"fmt"
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/phrase"
	"flotilla/server/link/source"
)

var (
	declared = catalog.Standby{Of: []string{"https://a1:2379", "https://a2:2379"}, Except: []string{"excepted"}}
	own      = phrase.Next("own", "run something for {keyspace}")
)

func linked(name string, state linkwire.State, ports ...string) Keyspace {
	link := &protocol.KeyspaceLink{State: state.String(), Source: source.OfKeyspace(ports, name)}
	return Keyspace{Name: name, Link: link}
}

func TestTheStepDependsOnThePartInTheStandby(t *testing.T) {
	copyOf := func(name string) Keyspace { return linked(name, linkwire.Following, declared.Of...) }
	forwarding, orphan := copyOf("forwarding"), copyOf("orphan")
	forwarding.Link.Forward = true
	orphan.SourceDeleted = true
	orphan.Link.Problems = []protocol.LinkProblem{{Code: findings.SourceReplaced.Code}}
	var (
		copied     = copyOf("copied")
		excepted   = copyOf("excepted")
		outdated   = linked("outdated", linkwire.Following, declared.Of[0], "https://gone:2379")
		foreign    = linked("foreign", linkwire.Following, "https://etcd:2379")
		incomplete = linked("incomplete", linkwire.Copying, declared.Of...)
		promoted   = linked("promoted", linkwire.Switched, declared.Of...)
		migrated   = linked("migrated", linkwire.Switched, "https://etcd:2379")
		primary    = Keyspace{Name: "primary"}
	)

	for _, c := range []struct {
		kind      *findings.Kind
		want      string
		keyspaces []Keyspace
	}{
		{findings.SourceMembers, "declare_members", []Keyspace{copied, outdated}},
		{findings.SourceMembers, "own", []Keyspace{excepted, foreign, forwarding, promoted}},
		{findings.KeyspaceSuspended, "resume_at_source", []Keyspace{copied, forwarding}},
		{findings.KeyspaceSuspended, "own", []Keyspace{excepted, foreign, orphan, promoted, primary}},
		{findings.KeyspaceFull, "free_quota_at_source", []Keyspace{copied}},
		{findings.SourceUnreachable, "fail_over", []Keyspace{copied, outdated, forwarding}},
		{findings.SourceUnreachable, "check_site", []Keyspace{orphan, incomplete}},
		{findings.SourceUnreachable, "finish_all", []Keyspace{promoted}},
		{findings.SourceUnreachable, "finish", []Keyspace{migrated}},
		{findings.SourceUnreachable, "own", []Keyspace{excepted, foreign}},
		{findings.SourceUnfenced, "finish_all", []Keyspace{promoted}},
		{findings.SourceSuspended, "finish", []Keyspace{promoted, migrated}},
		{findings.KeyspaceFenced, "await_copy", []Keyspace{primary}},
	} {
		shares := Split(declared, c.kind, own, c.keyspaces)
		if len(shares) != 1 || shares[0].Next.Name != c.want {
			t.Errorf("%s: got %+v, want only the step %s", c.kind.Code, shares, c.want)
		}
	}

	if shares := Split(declared, findings.SourceReplaced, own, []Keyspace{orphan}); shares != nil {
		t.Errorf("an orphan is reported twice: %+v", shares)
	}
	if shares := Split(catalog.Standby{}, findings.SourceMembers, own, []Keyspace{copied}); shares[0].Next.Name != "own" {
		t.Errorf("without a declaration: %+v", shares)
	}
	mixed := Split(declared, findings.KeyspaceSuspended, own, []Keyspace{copied, primary, outdated})
	if got := fmt.Sprint(mixed[0].Names, mixed[1]); got != "[copied outdated] {[primary] run something for primary}" {
		t.Errorf("copies beside another keyspace: %s", got)
	}
}

// A member counts as named once it has served a read of the original. So no URL and no restart can
// raise the count after the original is gone.
func TestMembersAreNotMissedOnceTheOriginalIsGone(t *testing.T) {
	deleted := linked("deleted", linkwire.Following, declared.Of...)
	deleted.SourceDeleted = true
	replaced := linked("replaced", linkwire.Following, "https://etcd:2379")
	replaced.Link.Problems = []protocol.LinkProblem{{Code: findings.SourceReplaced.Code}}

	for _, k := range []Keyspace{deleted, replaced} {
		if shares := Split(declared, findings.SourceMembers, own, []Keyspace{k}); shares != nil {
			t.Errorf("%s gets advice that cannot help: %+v", k.Name, shares)
		}
	}
}

func TestASiteHasOneStep(t *testing.T) {
	ofEtcd := emit.OnNode(1, findings.SourceUnreachable, phrase.Words("an etcd is down"), own)
	urgent := SiteUnreachable(declared, failOver)
	got := KeepMostUrgent([]protocol.Finding{
		SiteUnreachable(declared, CheckSite), ofEtcd, urgent, SiteUnreachable(declared, finishAll),
	})
	if !slices.Equal(got, []protocol.Finding{ofEtcd, urgent}) {
		t.Errorf("got %+v", got)
	}
}
