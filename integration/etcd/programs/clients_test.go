//go:build programs && linux

package programs

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"path/filepath"
	"strings"
	"testing"

	"flotilla/internal/util/clientping"
)

// TestClients runs the programs that need little time one after the other, on one store for each
// authMethod.
func TestClients(t *testing.T) {
	t.Parallel()
	for _, authMethod := range authMethods {
		t.Run(authMethod.name, func(t *testing.T) {
			t.Parallel()
			isolated(t, func(w *sandbox) {
				s := w.store(*subject, authMethod, proxyHosts...)
				s.tryEtcdctl()
				if authMethod.tls { // Python's gRPC sends no token without TLS
					s.tryEtcd3()
				}
				if authMethod.certificate { // these two cannot log in
					s.tryEtcd3gw()
					s.tryPrometheus()
				}
				// These come last, because they stop nodes or cut one off.
				if authMethod.tls && s.server == "flotilla" {
					s.tryHAProxy()
				} else {
					s.tryHealthChecks()
				}
			})
		})
	}
}

func (s *store) tryEtcdctl() {
	w, ip := s.w, s.nodes[0].ip
	expect := func(line, want string) {
		w.Helper()
		w.must(contains(w.run(s.etcdctl(ip, strings.Fields(line)...)...), want))
	}
	expect("version", "etcdctl version: 3.4.")
	expect("put /service/ctl one", "OK")
	expect("put /service/ctl two --prev-kv", "one")
	expect("get /service/ --prefix", "/service/ctl\ntwo\n")
	expect("member list", s.url(s.nodes[2].ip))
	expect("lock /service/lock echo held", "held")

	txn := w.command(w.Context(), s.etcdctl(ip, "txn")...)
	txn.Stdin = strings.NewReader("value(\"/service/ctl\") = \"two\"\n\nput /service/ctl three\n\n\n")
	out, err := txn.Output()
	w.must(errors.Join(err, contains(string(out), "SUCCESS")))

	lease := strings.Fields(w.run(s.etcdctl(ip, "lease", "grant", "300")...))[1]
	expect("put /service/ctl four --lease "+lease, "OK")
	expect("lease keep-alive --once "+lease, "TTL(300)")
	expect("lease revoke "+lease, "revoked")
	watch := w.start("watch", s.etcdctl(s.nodes[1].ip, "watch", "/service/ctl", "--rev", "1")...)
	w.until("etcdctl's watch has the history", func() error { return contains(w.log("watch"), "four\nDELETE\n") })
	w.must(watch.Kill())

	if s.certificate {
		expect("endpoint status --cluster", s.url(s.nodes[2].ip))
		expect("endpoint health --cluster", "")
		expect("snapshot save saved.db", "Snapshot saved")
		expect("snapshot restore saved.db --data-dir restored", "")
		return
	}

	refused := func(line []string, want string) {
		w.Helper()
		_, err := w.try(line...)
		w.must(contains(fmt.Sprint(err), want))
	}
	refused(s.etcdctl(ip, "put", "/elsewhere", "x"), "permission denied")
	refused(s.anonymous(ip, "--user", user+":wrong", "get", "/service/ctl"), "authentication failed")
	refused(s.anonymous(ip, "get", "/service/ctl"), "user name is empty")
}

func (s *store) tryEtcd3() {
	client := settings{"host": s.nodes[0].ip, "ca_cert": caFile, "grpc_options": [][]any{
		{"grpc.keepalive_time_ms", clientping.Interval.Milliseconds()},
		{"grpc.keepalive_timeout_ms", clientping.Timeout.Milliseconds()},
		{"grpc.http2.max_pings_without_data", 0},
	}}
	if s.certificate {
		client["cert_cert"], client["cert_key"] = certFile, keyFile
	} else {
		client["user"], client["password"] = user, password
	}
	s.w.python("etcd3_client.py", client)
}

func (s *store) tryEtcd3gw() {
	s.w.python("etcd3gw_client.py", settings{
		"host":      s.nodes[0].ip,
		"protocol":  "https",
		"ca_cert":   caFile,
		"cert_cert": certFile,
		"cert_key":  keyFile,
	})
}

func (w *sandbox) python(script string, client settings) {
	path, err := filepath.Abs(filepath.Join("testdata", script))
	w.must(err)
	argument, err := json.Marshal(client)
	w.must(err)
	w.must(contains(w.run("python3", path, string(argument)), "all done"))
	w.logf("%s passed", script)
}

// tryPrometheus scrapes every node with the tenant's certificate, and asks what etcd's alerts ask.
func (s *store) tryPrometheus() {
	config := s.w.write("prometheus.yml", settings{"scrape_configs": []settings{{
		"job_name": "etcd", "scheme": "https", "scrape_interval": "2s",
		"tls_config":     settings{"ca_file": caFile, "cert_file": certFile, "key_file": keyFile},
		"static_configs": []settings{{"targets": s.each(func(n *host) string { return n.ip + ":2379" })}},
	}}})
	server := s.w.start(
		"prometheus",
		"prometheus",
		"--config.file",
		config,
		"--storage.tsdb.path",
		"prometheus",
		"--web.listen-address",
		"127.0.0.1:9090",
	)
	for query, want := range map[string]string{
		`sum(up)`:                     "3",
		`sum(etcd_server_has_leader)`: "3",
		`sum(etcd_server_is_leader)`:  "1",
		`count(etcd_server_leader_changes_seen_total > 0)`:                                     "3",
		`count(0 < etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes < 0.01)`: "3",
		`count(etcd_disk_wal_fsync_duration_seconds_count > 0)`:                                "3",
		`sum(grpc_server_handled_total{grpc_method="Put",grpc_code="OK"}) > bool 0`:            "1",
	} {
		s.w.until("Prometheus has "+query+" = "+want, func() error {
			answer, err := direct.Get("http://127.0.0.1:9090/api/v1/query?query=" + url.QueryEscape(query))
			if err != nil {
				return err
			}
			defer answer.Body.Close()
			body, err := io.ReadAll(answer.Body)
			return errors.Join(err, contains(string(body), `,"`+want+`"]`))
		})
	}
	s.w.must(server.Kill())
}

// tryHealthChecks has HAProxy pass connections on to the first node whose /health passes, as a load
// balancer for etcd does. When that node is cut off, clients must get to another.
func (s *store) tryHealthChecks() {
	w, check := s.w, "check"
	if s.tls {
		check += " check-ssl ca-file " + caFile
	}
	if s.certificate {
		check += " crt " + w.write("haproxy.pem", w.run("cat", certFile, keyFile))
	}

	servers := s.each(func(n *host) string { return "  server " + n.name + " " + n.ip + ":2379\n" })
	w.start("haproxy", "haproxy", "-db", "-f", w.write("haproxy.cfg", `
global
  maxconn 100
listen etcd
  bind `+ownIP+`:2379
  mode tcp
  balance first
  timeout connect 5s
  timeout client 1h
  timeout server 1h
  option httpchk GET /health
  default-server inter 2s fall 2 on-marked-down shutdown-sessions `+check+"\n"+strings.Join(servers, "")))
	put := func(value string) {
		w.until("a put through HAProxy: "+value, func() error {
			_, err := w.try(s.etcdctl(ownIP, "put", "/service/proxied", value)...)
			return err
		})
		w.start(value, s.etcdctl(ownIP, "watch", "/service/proxied", "--rev", "1")...)
		w.until("a watch through HAProxy has it", func() error { return contains(w.log(value), value) })
	}
	put("before")
	s.nodes[0].cutFrom(s.nodes[1:]...)
	w.until("HAProxy gives up node1", func() error { return contains(w.log("haproxy"), "etcd/node1 is DOWN") })
	put("after")
}
