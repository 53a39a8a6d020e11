//go:build programs && linux && manual

package programs

import (
	"sync"
	"syscall"
	"testing"
	"time"
)

// TestFailoverBesideEtcd runs Patroni with its default timings. The primary must outlive a fault of
// the node that it watches. Then it dies, and the replica must be promoted at most 5 s later than
// with etcd. The primary dies just after it has renewed its lease: at a random moment, two runs
// would differ by up to Patroni's loop_wait of 10 s.
func TestFailoverBesideEtcd(t *testing.T) {
	t.Parallel()
	for _, r := range []release{debian, recent} {
		for _, fault := range faults {
			t.Run(r.name+"-"+fault.name, func(t *testing.T) {
				t.Parallel()
				ours, etcds := besideEtcd(t, func(w *sandbox, server string) time.Duration {
					r.require(w)
					s := w.store(server, byCertificate)
					watched := s.leader(s.nodes)
					if fault.follower {
						watched = s.others(watched)[0]
					}
					primary, replica := s.pair(r, settings{}, s.others(watched)...)
					logged := primary.logFromNow()
					primary.awaitRenewal(logged)
					fault.hit(watched, s.others(watched), []*host{primary.host, replica.host})
					w.logf("%s is %s", watched.name, fault.name)
					primary.awaitRenewal(logged)
					died := time.Now()
					primary.signal(syscall.SIGKILL)
					return replica.awaitPromotion().Sub(died)
				})
				if inside() || t.Failed() {
					return
				}

				t.Logf("promoted %.1f s after the primary's death; with etcd %.1f s", ours.Seconds(), etcds.Seconds())
				if ours > etcds+5*time.Second {
					t.Error("that is more than 5 s later")
				}
			})
		}
	}
}

// TestStaleNodeBesideEtcd cuts the leading node off while pg1 is the primary, and then makes pg2
// the primary. For a moment pg2 reaches only the deposed node, where pg1 still has the lock.
// Patroni must not believe that.
func TestStaleNodeBesideEtcd(t *testing.T) {
	t.Parallel()
	besideEtcd(t, func(w *sandbox, server string) time.Duration {
		recent.require(w)
		s := w.store(server, byCertificate)
		stale := s.leader(s.nodes)
		healthy := s.others(stale)
		old, primary := s.pair(recent, settings{}, stale)
		if s.leader(s.nodes) != stale {
			w.Fatal("the leader changed without a fault")
		}

		stale.cutFrom(healthy...)
		s.leader(healthy)
		old.signal(syscall.SIGKILL)
		primary.awaitPromotion()

		logged := primary.logFromNow()
		primary.awaitRenewal(logged)
		started := primary.sql("select pg_postmaster_start_time()")
		primary.refuse(healthy...)
		// The event makes the watch's connection send, and so break. Patroni then reads
		// everything again.
		w.run(s.etcdctl(healthy[0].ip, "put", prefix+"demo/nudge", "")...)
		w.until("Patroni asks the stale node", func() error {
			return contains(logged(), "Retrying on "+s.url(stale.ip))
		})
		<-time.After(2 * time.Second) // for the answer; well within Patroni's retry_timeout
		primary.heal()
		for range 3 {
			primary.awaitRenewal(logged)
		}

		if now := primary.sql("select pg_postmaster_start_time()"); now != started {
			w.Errorf("PostgreSQL was restarted at %s", now)
		}
		primary.sql("insert into notes values ('third')")
		return 0
	})
}

// besideEtcd runs body with flotilla and with etcd at the same time, each in its own sandbox.
func besideEtcd(t *testing.T, body func(w *sandbox, server string) time.Duration) (ours, etcds time.Duration) {
	var both sync.WaitGroup
	for server, result := range map[string]*time.Duration{"flotilla": &ours, "etcd": &etcds} {
		both.Go(func() {
			t.Run(server, func(t *testing.T) {
				*result = measured(t, func(w *sandbox) time.Duration { return body(w, server) })
			})
		})
	}
	both.Wait()
	return ours, etcds
}
