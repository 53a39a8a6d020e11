//go:build integration

package standby_test

import (
	"testing"
	"testing/synctest"

	"flotilla"
	"flotilla/server/etcd/etcdtest"
)

// A standby copies only keyspaces, whose machine is flotilla's own.
func TestSitesHaveMachineVersionsOfTheirOwn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		knowing := func(version uint32, o etcdtest.Options) etcdtest.Options {
			o.Host = func(cfg *flotilla.Config) { cfg.MachineVersion = version }
			return o
		}
		a := newSite(t, 1, func(o etcdtest.Options) *etcdtest.Cluster { return etcdtest.Simulate(t, knowing(2, o)) })
		b := newSite(t, 1, func(o etcdtest.Options) *etcdtest.Cluster { return a.OtherSite(knowing(1, o)) })
		b.apply("%s", a.declaration(""))
		b.awaitCopies("default")
		b.awaitGreen()
		if ofA, ofB := a.Node(1).Host.MachineVersion(), b.Node(1).Host.MachineVersion(); ofA != 2 || ofB != 1 {
			t.Errorf("the source is at %d, and its standby at %d", ofA, ofB)
		}
	})
}
