//go:build programs && linux

package programs

import (
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"

	"flotilla/integration/etcd/rig"
)

// An authMethod is how clients authenticate.
type authMethod struct {
	name        string
	tls         bool
	certificate bool // else a password
}

var (
	byCertificate   = authMethod{name: "certificate", tls: true, certificate: true}
	byPassword      = authMethod{name: "password", tls: true}
	byPlainPassword = authMethod{name: "plain-password"}
	authMethods     = []authMethod{byCertificate, byPassword, byPlainPassword}
)

// The user of the methods with a password. It may read and write below prefix only.
const (
	user     = "app"
	password = "app-secret"
	prefix   = "/service/"
)

// The files of the tenant's certificate.
const (
	caFile   = home + "/tenant/ca.crt"
	certFile = home + "/tenant/client.crt"
	keyFile  = home + "/tenant/client.key"
)

// serverCertificates is the --etcd-cert-dir of the nodes that ask for client certificates. It is
// empty when they start.
const serverCertificates = home + "/server-certificates"

// A store is three nodes of flotilla or etcd with default timings, each on its own host.
type store struct {
	authMethod
	w      *sandbox
	server string // "flotilla" or "etcd"
	nodes  []*host
	// keyspace is the tenant's. A certificate chooses it, and clients that dial an address with
	// only a password get "default".
	keyspace string
}

// store starts the nodes and waits until each serves the tenant. frontHosts are further names and
// addresses in the nodes' certificates.
func (w *sandbox) store(server string, authMethod authMethod, frontHosts ...string) *store {
	s := &store{authMethod: authMethod, w: w, server: server, keyspace: "default"}
	if authMethod.certificate {
		s.keyspace = "team-a"
	}

	flotilla := path(w.T, rig.Flotilla)
	w.run(flotilla, "cert", "init", "--out", "ca")
	w.run(flotilla, "cert", "client", "--ca", "ca", "--role", "all", "--out", "admin")
	rights := "--keyspace=" + s.keyspace
	if server != "flotilla" { // etcd does not take a certificate that is restricted to a keyspace
		rights = "--role=all"
	}

	w.run(flotilla, "cert", "client", "--ca", "ca", rights, "--out", "tenant")
	w.run("chown", "-R", "nobody", "tenant")
	for i := 1; i <= 3; i++ {
		n := w.host("node"+strconv.Itoa(i), i)
		s.nodes = append(s.nodes, n)
		hosts := strings.Join(append([]string{n.ip}, frontHosts...), ",")
		w.run(
			flotilla,
			"cert",
			"node",
			"--ca",
			"ca",
			"--node-id",
			strconv.Itoa(i),
			"--host",
			hosts,
			"--out",
			n.name+"-tls",
		)
	}

	if server == "etcd" {
		s.startEtcd()
	} else {
		s.startFlotilla()
	}

	for _, n := range s.nodes {
		w.until(n.name+" serves", func() error {
			_, err := w.try(s.owner(n, "get", "health")...)
			return err
		})
	}
	if !authMethod.certificate {
		s.addUsers()
	}
	return s
}

func (s *store) each(f func(*host) string) (list []string) {
	for _, n := range s.nodes {
		list = append(list, f(n))
	}
	return list
}

func (s *store) startEtcd() {
	initial := strings.Join(s.each(func(n *host) string { return n.name + "=http://" + n.ip + ":2380" }), ",")
	for _, n := range s.nodes {
		peer, certs := "http://"+n.ip+":2380", n.name+"-tls/"
		args := n.on(path(s.w.T, rig.Etcd), "--name", n.name, "--data-dir", n.name, "--initial-cluster", initial,
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
			"--listen-client-urls", s.url(n.ip), "--advertise-client-urls", s.url(n.ip))
		if s.tls {
			args = append(args, "--cert-file", certs+"node.crt", "--key-file", certs+"node.key")
		}
		if s.certificate {
			args = append(args, "--client-cert-auth", "--trusted-ca-file", caFile)
		}
		s.w.start(n.name, args...)
	}
}

// startNode starts the node of flotilla on n, for the first time or again.
func (s *store) startNode(n *host) {
	id := func(n *host) string { return strings.TrimPrefix(n.name, "node") }
	initial := strings.Join(s.each(func(n *host) string { return id(n) + "=" + n.ip + ":7400" }), ",")
	args := n.on(
		path(s.w.T, rig.Flotilla), "serve",
		"--node-id", id(n),
		"--data", n.name,
		"--tls-dir", n.name+"-tls",
		"--groups", "1",
		"--initial-cluster", initial,
		"--listen", n.ip+":7400",
		"--etcd-listen", n.ip+":2379",
		"--http", n.ip+":7480", "--http-tls",
	)
	switch s.authMethod {
	case byCertificate:
		s.w.run("mkdir", "-p", serverCertificates)
		args = append(args, "--etcd-cert-dir", serverCertificates)
	case byPassword:
		args = append(args, "--etcd-passwords")
	case byPlainPassword:
		args = append(args, "--etcd-unsafe-plaintext")
	}
	s.w.start(n.name, args...)
}

func (s *store) startFlotilla() {
	for _, n := range s.nodes {
		s.startNode(n)
	}
	for _, n := range s.nodes {
		s.w.until(n.name+" is ready", func() error { return contains(s.w.log(n.name), "ready ") })
	}
	s.admin("keyspace", "create", s.keyspace)
	// no certificate can be shown, so the first users are added while the keyspace is open
	if !s.tls {
		s.admin("keyspace", "open", s.keyspace)
	}
}

// admin runs a command of flotilla as the operator.
func (s *store) admin(args ...string) { s.w.run(s.operator(args...)...) }

// operator is the command line that admin runs.
func (s *store) operator(args ...string) []string {
	peers := strings.Join(s.each(func(n *host) string { return n.ip + ":7400" }), ",")
	return slices.Concat([]string{path(s.w.T, rig.Flotilla)}, args, []string{
		"--endpoints", peers, "--tls-dir", "admin", "--timeout", "1m",
	})
}

func (s *store) addUsers() {
	for _, line := range []string{
		"user add root:root-secret", "role add root", "user grant-role root root",
		"user add " + user + ":" + password, "role add app", "role grant-permission app --prefix readwrite " + prefix,
		"user grant-role " + user + " app", "auth enable",
	} {
		s.w.run(s.owner(s.nodes[0], strings.Fields(line)...)...)
	}
	if s.server == "flotilla" && !s.tls {
		s.admin("keyspace", "close", s.keyspace)
	}
}

func (s *store) scheme() string {
	if s.tls {
		return "https"
	}
	return "http"
}

func (s *store) url(ip string) string { return s.scheme() + "://" + ip + ":2379" }

// anonymous is the command line of etcdctl 3.4 without certificate or password.
func (s *store) anonymous(ip string, args ...string) []string {
	line := []string{
		packages + "/usr/bin/etcdctl", "--endpoints", s.url(ip), "--dial-timeout", "20s", "--command-timeout", "20s",
	}
	if s.tls {
		line = append(line, "--cacert", caFile)
	}
	return append(line, args...)
}

// owner is the command line of etcdctl for the one who sets the keyspace up, before it has users.
func (s *store) owner(n *host, args ...string) []string {
	if s.tls {
		args = append([]string{"--cert", certFile, "--key", keyFile}, args...)
	}
	return s.anonymous(n.ip, args...)
}

// etcdctl is the command line of etcdctl for a client that uses the store's authMethod.
func (s *store) etcdctl(ip string, args ...string) []string {
	if s.certificate {
		return s.anonymous(ip, append([]string{"--cert", certFile, "--key", keyFile}, args...)...)
	}
	return s.anonymous(ip, append([]string{"--user", user + ":" + password}, args...)...)
}

// leader returns the first of nodes that says that it leads.
func (s *store) leader(nodes []*host) (leader *host) {
	s.w.until("a node leads", func() error {
		for _, n := range nodes {
			out, err := s.w.try(s.etcdctl(n.ip, "endpoint", "status", "-w", "json")...)
			if err != nil {
				return err
			}

			var answers [1]struct {
				Status struct {
					Header struct {
						Member uint64 `json:"member_id"`
					}
					Leader uint64
				}
			}
			s.w.must(json.Unmarshal([]byte(out), &answers))
			if status := answers[0].Status; status.Leader == status.Header.Member {
				leader = n
				return nil
			}
		}
		return errors.New("none does")
	})
	return leader
}

func (s *store) others(n *host) []*host {
	return slices.DeleteFunc(slices.Clone(s.nodes), func(other *host) bool { return other == n })
}

func contains(text, want string) error {
	if strings.Contains(text, want) {
		return nil
	}
	return errors.New("no " + strconv.Quote(want) + " in: " + text[max(0, len(text)-3000):])
}
