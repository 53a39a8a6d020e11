//go:build programs && linux

package programs

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// A release of Patroni is the directory that has its Python package.
type release struct{ name, dir string }

var (
	debian = release{"debian12", packages + "/usr/lib/python3/dist-packages"}
	// Debian 12's Patroni does not look at raft_term, so it cannot tell a stale node of
	// etcd either.
	recent = release{"debian13", packages + "/recent"}
)

// settings is a part of a configuration file.
type settings = map[string]any

// A database is a host with Patroni and its PostgreSQL.
type database struct{ *host }

// What Patroni logs at the end of each round of a primary that has renewed its lease, and of a
// replica that follows one.
const (
	leads   = "the leader with the lock"
	follows = "a secondary, and following a leader"
)

// pair starts a primary and a replica that has a row from it. Both know all nodes, and begin with
// one that is not in avoid. timings are Patroni's ttl, loop_wait and retry_timeout, or empty for
// its defaults.
func (s *store) pair(r release, timings settings, avoid ...*host) (primary, replica database) {
	primary, replica = database{s.w.host("pg1", 11)}, database{s.w.host("pg2", 12)}
	// Patroni takes a node at random and stays with it while that answers. With a password, each
	// refused node costs it 5 s.
	primary.refuse(avoid...)
	replica.refuse(avoid...)
	startPair(primary, replica, r, timings, s.patroniSettings())
	for _, d := range []database{primary, replica} {
		d.heal()
		if n := d.watched(s); slices.Contains(avoid, n) {
			s.w.Fatalf("%s watches %s", d.name, n.name)
		}
	}
	return primary, replica
}

// startPair starts both with etcd as their section etcd3, and waits until the replica has a row
// from the primary.
func startPair(primary, replica database, r release, timings, etcd settings) {
	w := primary.w
	primary.start(r, timings, etcd)
	w.until("pg1 is the primary", func() error { return primary.is("primary") })
	primary.sql("create table notes as select 'first' as note")
	replica.start(r, timings, etcd)
	w.until("pg2 follows", func() error { return contains(w.log(replica.name), follows) })
	replica.awaitNotes("first")
}

// watched returns the node to which Patroni has two connections: one for its watch, and one for its
// requests.
func (d database) watched(s *store) (node *host) {
	d.w.until(d.name+" watches a node", func() error {
		connections := d.w.run(d.on("ss", "-Htn", "state", "established", "dport", "2379")...)
		for _, node = range s.nodes {
			if strings.Count(connections, node.ip+":2379") >= 2 {
				return nil
			}
		}
		return errors.New("its connections: " + connections)
	})
	return node
}

// patroniSettings returns the section etcd3 for the store's authMethod.
func (s *store) patroniSettings() settings {
	etcd := settings{"protocol": s.scheme(), "hosts": s.each(func(n *host) string { return n.ip + ":2379" })}
	if s.tls {
		etcd["cacert"] = caFile
	}
	if s.certificate {
		etcd["cert"], etcd["key"] = certFile, keyFile
	} else {
		etcd["username"], etcd["password"] = user, password
		// Debian's Patroni lists the members before it logs in, which etcd 3.7 refuses. This keeps
		// it to the hosts above.
		etcd["use_proxies"] = s.server == "etcd"
	}
	return etcd
}

func (d database) start(r release, timings, etcd settings) {
	w, dir := d.w, filepath.Join(home, d.name)
	config := w.write(d.name+".yml", settings{
		"scope": "demo", "name": d.name, "etcd3": etcd,
		"restapi": settings{"listen": d.ip + ":8008", "connect_address": d.ip + ":8008"},
		// by default Patroni arms /dev/watchdog, which would reset the real machine
		"watchdog":  settings{"mode": "off"},
		"bootstrap": settings{"dcs": timings, "initdb": []string{"no-sync"}},
		"postgresql": settings{
			"listen": d.ip + ":5432", "connect_address": d.ip + ":5432",
			"data_dir": dir + "/data", "bin_dir": w.postgres(), "pgpass": dir + "/pgpass",
			"authentication": settings{
				"superuser":   settings{"username": "postgres"},
				"replication": settings{"username": "replicator"},
			},
			"pg_hba": []string{
				"local all all trust",
				"host all all samenet trust",
				"host replication all samenet trust",
			},
			"basebackup": []any{"no-sync", settings{"checkpoint": "fast"}},
			// Shared memory in files goes with the sandbox's directory, also after kill -9.
			"parameters": settings{
				"unix_socket_directories":    dir,
				"shared_buffers":             "16MB",
				"fsync":                      "off",
				"dynamic_shared_memory_type": "mmap",
			},
		},
	})
	w.run("install", "-d", "-o", "nobody", dir)
	// Where pyOpenSSL is installed, Debian 12's Patroni cannot leave a watch over TLS, and stays on
	// a cut-off node of etcd too. Python finds this module first, because Patroni is started in its
	// directory.
	w.write("OpenSSL.py", "raise ImportError('hidden from Patroni')\n")
	w.start(d.name, d.on("setpriv", "--reuid", "nobody", "--regid", "nogroup", "--clear-groups",
		"env", "PYTHONPATH="+r.dir+":"+debian.dir, "python3", "-m", "patroni", config)...)
}

// postgres returns the directory of PostgreSQL's programs, which are unpacked unless this machine
// has them.
func (w *sandbox) postgres() string {
	for _, root := range []string{packages, ""} {
		if found, _ := filepath.Glob(root + "/usr/lib/postgresql/*/bin/initdb"); len(found) > 0 {
			return filepath.Dir(found[len(found)-1])
		}
	}
	w.Fatal("PostgreSQL is neither unpacked nor installed")
	return ""
}

// direct is an HTTP client that uses no proxy.
var direct = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 20 * time.Second}

// is asks Patroni, as a load balancer does, whether the database has the role "primary" or
// "replica".
func (d database) is(role string) error {
	answer, err := direct.Get("http://" + d.ip + ":8008/" + role)
	if err == nil {
		defer answer.Body.Close()
		if answer.StatusCode == http.StatusOK {
			return nil
		}
		err = errors.New(answer.Status)
	}
	log := d.w.log(d.name)
	return fmt.Errorf("%w; its log ends:\n%s", err, log[max(0, len(log)-3000):])
}

func (d database) psql(statement string) []string {
	return []string{filepath.Join(d.w.postgres(), "psql"), "-XAt", "-h", d.ip, "-U", "postgres", "-c", statement}
}

func (d database) sql(statement string) string { return d.w.run(d.psql(statement)...) }

func (d database) awaitNotes(want string) {
	d.w.until(d.name+" has "+want, func() error {
		out, err := d.w.try(d.psql("select string_agg(note, ' ' order by note) from notes")...)
		return errors.Join(err, contains(out, want))
	})
}

// awaitPromotion waits until the database takes a write, and returns when it was first seen as the
// primary.
func (d database) awaitPromotion() (at time.Time) {
	d.w.until(d.name+" is promoted", func() error { return d.is("primary") })
	at = time.Now()
	d.w.until(d.name+" takes a write", func() error {
		_, err := d.w.try(d.psql("insert into notes values ('second')")...)
		return err
	})
	d.awaitNotes("first second")
	return at
}

// logFromNow returns a function that gives what Patroni has logged since.
func (d database) logFromNow() func() string {
	from := len(d.w.log(d.name))
	return func() string { return d.w.log(d.name)[from:] }
}

// awaitRenewal waits for the end of a round in which the primary has renewed its lease. The test
// fails if Patroni has begun to stop the primary at any time in logged.
func (d database) awaitRenewal(logged func() string) {
	d.w.Helper()
	fresh := d.logFromNow()
	d.w.until(d.name+" has renewed its lease", func() error {
		if log := logged(); strings.Contains(strings.ToLower(log), "demot") {
			d.w.Fatalf("Patroni stops the healthy primary %s:\n%s", d.name, log)
		}
		return contains(fresh(), leads)
	})
}

func (r release) require(w *sandbox) {
	if _, err := os.Stat(r.dir + "/patroni"); err != nil {
		w.Fatalf("scripts/programs.sh long fetches this release of Patroni: %v", err)
	}
}
