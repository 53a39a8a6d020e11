//go:build programs && linux && long

package programs

import (
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/testenv"
)

// etcdName is the address that moves. It does not name the keyspace, so only the old server
// certificate can choose that.
const etcdName = "dcs.example.test"

// TestPatroniAcrossSwitch follows docs/migrate-from-etcd.md, and moves only the address: Patroni is
// neither reconfigured nor restarted. The primary must keep its lock and take every write. When it
// dies at the end, the lease that etcd has granted must expire at the keyspace.
func TestPatroniAcrossSwitch(t *testing.T) {
	testenv.Require(t, *subject != "etcd", "flotilla as the subject")
	t.Parallel()
	isolated(t, func(w *sandbox) {
		const ttl = 20
		s, etcd := w.store("flotilla", byCertificate), w.oldEtcd()
		primary, replica := database{w.host("pg1", 11)}, database{w.host("pg2", 12)}
		startPair(primary, replica, debian, settings{"ttl": ttl, "loop_wait": 2, "retry_timeout": 9}, settings{
			"protocol": "https", "hosts": []string{etcdName + ":2379"},
			"cacert": home + "/old/ca.crt", "cert": home + "/old/client.crt", "key": home + "/old/client.key",
		})
		logged := primary.logFromNow()
		lock := w.leaderKey()
		stop := primary.keepInserting()

		s.admin(
			"keyspace",
			"follow",
			"prod",
			"--from",
			s.url(etcd.ip),
			"--credentials",
			home+"/old",
			"--forward",
			"--yes",
		)
		s.admin("keyspace", "trust", "prod", "old/ca.crt")
		s.takeName("prod")
		replica.refuse(etcd)
		replica.awaitMoved(s)
		// The primary is still at etcd. Its renewals must hold the switch up.
		switchOver := s.operator("keyspace", "switch", "prod", "--quiet-period", "10s", "--yes")
		if out, err := w.try(switchOver...); err == nil || !strings.Contains(out, "not forwarded") {
			w.Fatalf("a switch while the primary still uses etcd: %v\n%s", err, out)
		}

		primary.refuse(etcd)
		primary.awaitMoved(s)
		primary.keepsLock(logged, ttl*time.Second)

		moved := []func() string{primary.logFromNow(), replica.logFromNow()}
		w.logf("switched: %s", w.run(switchOver...))
		primary.awaitRenewal(logged)
		s.admin("keyspace", "finish", "prod", "--yes")
		etcd.signal(syscall.SIGKILL)
		primary.keepsLock(logged, ttl*time.Second)
		for _, since := range moved {
			if log := since(); strings.Contains(log, "ERROR") {
				w.Errorf("Patroni has noticed the switch:\n%s", log)
			}
		}

		if now := w.leaderKey(); now != lock {
			w.Errorf("the leader key was %s and is %s", lock, now)
		}
		rows := stop()
		w.until("the replica has all "+strconv.Itoa(rows)+" rows", func() error {
			return contains(replica.sql("select count(*) = "+strconv.Itoa(rows)+" from ticks"), "t")
		})
		primary.signal(syscall.SIGKILL)
		replica.awaitPromotion()
	})
}

// oldEtcd starts Debian's etcd under etcdName. Its CA and certificates are made without flotilla,
// in the directory "old".
func (w *sandbox) oldEtcd() *host {
	h := w.host("etcd", 20)
	w.run("mkdir", "old")
	issue := func(name, flags string) {
		w.run(strings.Fields(
			"openssl req -config /dev/null -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj /CN=" +
				name + " -keyout old/" + name + ".key -out old/" + name + ".crt " + flags,
		)...)
	}
	const signed = "-CA old/ca.crt -CAkey old/ca.key -addext "
	issue("ca", "-addext basicConstraints=critical,CA:TRUE -addext keyUsage=keyCertSign")
	issue("server", signed+"subjectAltName=DNS:"+etcdName+",IP:"+h.ip)
	issue("client", signed+"extendedKeyUsage=clientAuth")
	w.run("chown", "nobody", "old/client.key")
	// only in the sandbox's mount namespace
	w.must(syscall.Mount(w.pointNameAt(h), "/etc/hosts", "", syscall.MS_BIND, ""))
	w.start(h.name, h.on("etcd", "--data-dir", h.name,
		"--listen-client-urls", "https://"+h.ip+":2379", "--advertise-client-urls", "https://"+etcdName+":2379",
		"--cert-file", "old/server.crt", "--key-file", "old/server.key", "--client-cert-auth",
		"--trusted-ca-file", "old/ca.crt")...)
	w.until("etcd serves", func() error {
		_, err := w.try(oldEtcdctl("get", "health")...)
		return err
	})
	return h
}

// pointNameAt writes the sandbox's hosts file, and returns its path.
func (w *sandbox) pointNameAt(hosts ...*host) string {
	lines := []string{"127.0.0.1 localhost"}
	for _, h := range hosts {
		lines = append(lines, h.ip+" "+etcdName)
	}
	return w.write("hosts", strings.Join(lines, "\n")+"\n")
}

// oldEtcdctl is the command line of a client that knows only etcd's name and CA.
func oldEtcdctl(args ...string) []string {
	return append([]string{
		packages + "/usr/bin/etcdctl", "--endpoints", "https://" + etcdName + ":2379", "--dial-timeout",
		"20s", "--command-timeout", "20s",
		"--cacert", "old/ca.crt", "--cert", "old/client.crt", "--key", "old/client.key",
	}, args...)
}

// leaderKey returns Patroni's lock with its revisions and its lease.
func (w *sandbox) leaderKey() string {
	_, key, _ := strings.Cut(w.run(oldEtcdctl("get", prefix+"demo/leader", "-w", "json")...), `"kvs"`)
	w.must(contains(key, `"lease"`))
	return key
}

// takeName gives the running nodes etcd's server certificate for a keyspace. Once all present it,
// etcdName points at them.
func (s *store) takeName(keyspace string) {
	for _, extension := range []string{".crt", ".key"} {
		s.w.run("cp", "old/server"+extension, serverCertificates+"/"+keyspace+extension)
	}
	for _, n := range s.nodes {
		s.w.until(n.name+" presents the old certificate", func() error {
			_, err := s.w.try(
				"openssl",
				"s_client",
				"-connect",
				n.ip+":2379",
				"-servername",
				etcdName,
				"-verify_return_error",
				"-CAfile",
				"old/ca.crt",
				"-cert",
				"old/client.crt",
				"-key",
				"old/client.key",
			)
			return err
		})
	}
	s.w.pointNameAt(s.nodes...)
}

// awaitMoved waits until Patroni has completed a round at the store.
func (d database) awaitMoved(s *store) {
	d.watched(s)
	logged := d.logFromNow()
	d.w.until(d.name+" has moved", func() error { return contains(logged(), "no action") })
}

// keepsLock demands that the primary goes on renewing its lease for the period.
func (d database) keepsLock(logged func() string, period time.Duration) {
	testbed.Sleep(d.w.Context(), period)
	d.awaitRenewal(logged)
}

// keepInserting adds rows to the table ticks until stop is called, which returns their number. A
// failed insert fails the test. Patroni publishes the position of the WAL, so this also makes it
// write keys in each round.
func (d database) keepInserting() (stop func() int) {
	d.sql("create table ticks (at timestamp)")
	insert := d.psql("insert into ticks values (now())")
	done := make(chan struct{})
	rows := 0
	var writer sync.WaitGroup
	writer.Go(func() {
		for ; testbed.Sleep(d.w.Context(), 500*time.Millisecond); rows++ {
			select {
			case <-done:
				return
			default:
			}
			if _, err := d.w.try(insert...); err != nil {
				d.w.Errorf("insert at %s: %v", d.name, err)
				return
			}
		}
	})
	d.w.Cleanup(writer.Wait)
	return func() int {
		close(done)
		writer.Wait()
		return rows
	}
}
