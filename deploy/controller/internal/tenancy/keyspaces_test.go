package tenancy

import (
	"crypto/x509"
	"testing"

	"flotilla/client/declared"
	"flotilla/quictransport/pki"
)

func (w *testEnv) exists(keyspace string) bool { return w.actual(keyspace).Group != 0 }

// replace puts another keyspace under a name. With the CAs of the old one, it looks like a restore.
func (w *testEnv) replace(keyspace string, trust ...*x509.Certificate) {
	w.Helper()
	if w.exists(keyspace) {
		w.check(w.admin().DeleteKeyspace(w.Context(), keyspace))
	}
	w.nodes.Create(keyspace)
	if len(trust) > 0 {
		w.check(w.admin().TrustAuthorities(w.Context(), keyspace, trust...))
	}
}

func TestMissingKeyspaceWaitsForItsRestore(t *testing.T) {
	const spec = "shards: [{name: events}]"
	w := newTestEnv(t)
	s := w.apply("a/r", spec, reasonAvailable)
	running := w.clientOf("a/r")
	backup := w.actual(s.Keyspace).Trust
	shard := s.Shards[0].Keyspace
	for _, name := range []string{s.Keyspace, shard} {
		w.poll()
		w.check(w.admin().DeleteKeyspace(t.Context(), name))
		w.poll()
		w.wantReason("a/r", reasonKeyspaceMissing)
		w.restart()
		w.apply("a/r", spec, reasonKeyspaceMissing)
		w.equal("created again", w.exists(name), false)
		w.replace(name, backup...)
		w.poll()
		w.wantReason("a/r", reasonAvailable)
		w.equal("the running client", w.swap(running, "", "")+w.swap(running, shard, ""), "")
	}
}

func TestResourceThatOutlivesItsReleaseStartsEmptyOnlyOnRequest(t *testing.T) {
	w := newTestEnv(t)
	w.check(w.admin().DeleteKeyspace(t.Context(), w.apply("a/r", "", reasonAvailable).Keyspace))
	w.check(w.cfg.API.Delete(t.Context(), w.secret(w.cfg.Release.recordKey(key("a/r")).String())))
	w.apply("a/r", "", reasonKeyspaceMissing)
	w.remove("a/r")
	w.apply("a/r", "", reasonAvailable)
}

func TestDeleteKeepsRetainedData(t *testing.T) {
	w := newTestEnv(t)
	w.nodes.Create("old")
	w.limit("namespaces: {a: {adopt: [old]}}")
	s := w.apply("a/r", "shards: [{name: events}]", reasonAvailable)
	w.remove("a/r")
	w.apply("a/r", "existingKeyspace: old, deletionPolicy: Delete", reasonAvailable)
	w.remove("a/r")
	w.equal("adopted, retained, its shard",
		[]bool{w.exists("old"), w.exists(s.Keyspace), w.exists(s.Shards[0].Keyspace)}, "[false true true]")
}

func TestDeleteKeepsAnotherKeyspaceOfTheAdoptedName(t *testing.T) {
	w := newTestEnv(t)
	w.limit("namespaces: {a: {adopt: [reused, restored]}}")
	for _, name := range []string{"reused", "restored"} {
		w.nodes.Create(name)
		w.apply("a/"+name, "deletionPolicy: Delete, existingKeyspace: "+name, reasonAvailable)
	}

	w.replace("reused")
	theirs := w.nodes.ClientTLS(pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "reused"})
	w.swap(theirs, "", "data")
	w.remove("a/reused")
	w.equal("the new owner's data", w.swap(theirs, "", ""), "data")

	w.replace("restored", w.actual("restored").Trust...)
	w.check(w.cfg.API.Delete(t.Context(), w.resource("a/restored")))
	w.killAfter(3, "a/restored") // by then the CA, which showed whose keyspace it is, is distrusted
	w.remove("a/restored")
	w.equal("the restored keyspace exists", w.exists("restored"), false)
}

func TestDeletionRevokesAnAdoptedKeyspaceThatHasLostItsCA(t *testing.T) {
	w := newTestEnv(t)
	w.nodes.Create("old")
	earlier := w.nodes.ClientTLS(pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "old"})
	w.limit("namespaces: {a: {adopt: [old]}}")
	w.apply("a/r", "existingKeyspace: old", reasonAvailable)
	w.check(w.admin().DistrustAuthorities(t.Context(), "old"))
	w.apply("a/r", "existingKeyspace: old, quota: lots", reasonInvalid)
	w.remove("a/r")
	w.equal("earlier client", w.swap(earlier, "", ""), "refused")
}

func TestAnEarlierDumpLetsNoDeletedResourceIn(t *testing.T) {
	w := newTestEnv(t)
	w.apply("a/r", "deletionPolicy: Delete", reasonAvailable)
	dump, err := declared.ReadAll(t.Context(), w.admin())
	w.check(err)
	w.remove("a/r")
	plan, err := declared.Prepare(t.Context(), w.admin(), dump.File())
	w.check(err)
	w.equal("changes", plan.Changes, "[]")
}

func TestSwitchingCompactionOffDiscardsNoHistory(t *testing.T) {
	w := newTestEnv(t)
	for _, value := range []string{"24h", "off"} {
		w.check(w.admin().Set(t.Context(), "compaction", value))
		w.equal(
			"with the cluster at "+value,
			w.actual(w.apply("a/r", "", reasonAvailable).Keyspace).Settings["compaction"],
			inheritFromCluster,
		)
	}
}

func TestQuotaInTheStatusKeepsItsForm(t *testing.T) {
	w := newTestEnv(t)
	for quota, shown := range map[string]string{
		"8G":         "8G",
		"8GB":        "7812500Ki",
		"8000000000": "7812500Ki",
		"8GiB":       "8Gi",
	} {
		w.equal(quota, w.apply("a/r", "quota: '"+quota+"'", reasonAvailable).Quota, shown)
	}
}
