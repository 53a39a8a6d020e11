package tenancy

import (
	"fmt"
	"testing"
)

func (w *testEnv) wantSetting(keyspace, name, want string) {
	w.Helper()
	w.equal(name, w.actual(keyspace).Settings[name], want)
}

func TestTenantCanOnlyLowerItsLimits(t *testing.T) {
	w := newTestEnv(t)
	name := w.apply("a/r", "", reasonAvailable).Keyspace
	w.check(w.admin().Set(t.Context(), "write-rate", "4MiB/s"))
	for _, c := range []struct {
		setting string
		// operator is what the operator sets before the step, and asked is what the spec has.
		operator, asked, reason, want string
	}{
		{"write-rate", "", "8MiB/s", reasonNotAllowed, "default"},
		{"write-rate", "", "off", reasonNotAllowed, "default"},
		{"write-rate", "", "4MiB/s", reasonAvailable, "default"},
		{"write-rate", "", "1Mi", reasonAvailable, "1MiB/s"},
		{"write-rate", "", "2MiB/s", reasonAvailable, "2MiB/s"},
		{"write-rate", "", "fast", reasonInvalid, "default"},
		{"write-rate", "1MiB/s", "", reasonAvailable, "1MiB/s"},
		{"write-rate", "", "default", reasonAvailable, "1MiB/s"},
		{"write-rate", "", "2MiB/s", reasonNotAllowed, "1MiB/s"},
		{"write-rate", "", "512KiB/s", reasonAvailable, "512KiB/s"},
		{"write-rate", "", "default", reasonAvailable, "1MiB/s"},
		{"write-rate", "", "512KiB/s", reasonAvailable, "512KiB/s"},
		{"write-rate", "256KiB/s", "512KiB/s", reasonNotAllowed, "256KiB/s"},
		{"write-rate", "", "", reasonAvailable, "256KiB/s"},
		{"write-rate", "off", "8MiB/s", reasonAvailable, "8MiB/s"},
		{"write-rate", "", "", reasonAvailable, "off"},
		{"max-txn-ops", "", "129", reasonNotAllowed, "default"}, // the nodes allow 128
		{"max-txn-ops", "", "64", reasonAvailable, "64"},
		{"max-txn-ops", "1024", "1024", reasonAvailable, "1024"},
		{"max-txn-ops", "", "", reasonAvailable, "1024"},
		{"max-request-bytes", "", "2Mi", reasonNotAllowed, "default"},
		{"max-request-bytes", "", "1Mi", reasonAvailable, "1MiB"},
	} {
		t.Logf("%+v", c)
		if c.operator != "" {
			w.check(w.admin().SetKeyspace(t.Context(), name, c.setting, c.operator))
		}
		spec := ""
		if c.asked != "" {
			spec = fmt.Sprintf("settings: {%s: %s}", c.setting, c.asked)
		}
		w.apply("a/r", spec, c.reason)
		w.wantSetting(name, c.setting, c.want)
	}
	w.wantEvent("`flotilla keyspace set " + name + " max-txn-ops 129`")
}

func TestShardGetsNoMoreThanTheMainKeyspace(t *testing.T) {
	w := newTestEnv(t)
	name := w.apply("a/r", "", reasonAvailable).Keyspace
	const spec = "shards: [{name: events}]"
	shard := w.apply("a/r", spec, reasonAvailable).Shards[0].Keyspace
	for _, c := range []struct{ keyspace, set, want string }{
		{name, "1MiB/s", "1MiB/s"},
		{name, "2MiB/s", "2MiB/s"},
		{name, "default", "default"},
		{name, "1MiB/s", "1MiB/s"},
		{shard, "8MiB/s", "8MiB/s"},
	} {
		w.check(w.admin().SetKeyspace(t.Context(), c.keyspace, "write-rate", c.set))
		w.apply("a/r", spec, reasonAvailable)
		w.wantSetting(shard, "write-rate", c.want)
	}
}

func TestTenantsRateYieldsToALaterOneOfTheCluster(t *testing.T) {
	w := newTestEnv(t)
	const spec = "settings: {write-rate: 1GiB/s}"
	refused := w.apply("a/refused", spec, reasonAvailable).Keyspace
	absent := w.apply("a/absent", spec, reasonAvailable).Keyspace
	w.wantSetting(refused, "write-rate", "1GiB/s")

	// Neither a spec that is refused, nor a resource that vanishes, keeps the old value in force.
	w.check(w.admin().Set(t.Context(), "write-rate", "1MiB/s"))
	w.apply("a/refused", "settings: {write-rate: 1GiB/s, unknown: 1}", reasonInvalid)
	w.wantSetting(refused, "write-rate", "default")
	resource := w.resource("a/absent")
	resource.Finalizers = nil
	w.check(w.cfg.API.Update(t.Context(), resource))
	w.check(w.cfg.API.Delete(t.Context(), resource))
	w.reconcile("a/absent")
	w.wantSetting(absent, "write-rate", "default")
}

func TestOperatorsLimitOutlivesCrashesAndTheResource(t *testing.T) {
	w := newTestEnv(t)
	name := w.apply("a/r", "", reasonAvailable).Keyspace
	w.check(w.admin().SetKeyspace(t.Context(), name, "write-rate", "1MiB/s"))
	for writes, isKilled := 1, true; isKilled; writes++ {
		w.apply("a/r", "settings: {write-rate: 512KiB/s}", reasonAvailable)
		w.declare("a/r", "settings: {write-rate: 256KiB/s}")
		isKilled = w.killAfter(writes, "a/r")
		w.apply("a/r", "", reasonAvailable)
		w.wantSetting(name, "write-rate", "1MiB/s")
	}

	w.apply("a/r", "settings: {write-rate: 512KiB/s}", reasonAvailable)
	w.remove("a/r")
	w.apply("a/r", "", reasonAvailable)
	w.wantSetting(name, "write-rate", "1MiB/s")
}
