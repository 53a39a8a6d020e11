package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"strings"
	"time"

	"flotilla/quictransport/pki"
	"flotilla/raft/wire"

	"github.com/urfave/cli/v2"
)

func certCommand(sh *shell) *cli.Command {
	cluster := text("cluster", "", "`NAME` of the cluster the certificate is for (default: the authority's)")
	ca := text("ca", "", "`DIR` with ca.crt and ca.key, as made by cert init")
	out := text("out", "", "`DIR` to write to; made with mode 0700")
	validity := text("validity", pki.NodeValidity.String(), "how long the certificate lives, a `DURATION`")
	return &cli.Command{
		Name: "cert", Usage: "make and look at certificates; private keys are written with mode 0600",
		Subcommands: []*cli.Command{
			{
				Name: "init", Usage: "make a certificate authority: ca.crt and ca.key; keep the key off the nodes",
				Flags:  []cli.Flag{text("cluster", "flotilla", "`NAME` of the cluster that the authority is for"), out, outputFlag()},
				Action: action(sh.certInit),
			}, {
				Name: "node", Usage: "issue the certificate of one node: ca.crt, node.crt, node.key",
				Flags: []cli.Flag{
					ca, text("node-id", "", "the node's `ID`"),
					text("host", "", "`HOST[,HOST]`: names and addresses of its HTTP side and etcd port; *.DOMAIN covers a name per keyspace"),
					cluster, validity, out, outputFlag(),
				},
				Action: action(sh.certNode),
			}, {
				Name: "client", Usage: "issue a client's certificate: ca.crt, client.crt, client.key",
				Flags: []cli.Flag{
					ca, text("role", "", "what it may do, `all|read-only|metrics|keyspace` (default: all that the next two flags leave)"),
					text("keyspace", "", "reach only the keyspace of this `NAME`, at the etcd port"), toggle("read-only", "change nothing"),
					cluster, validity, out, outputFlag(),
				},
				Action: action(sh.certClient),
			}, {
				Name: "inspect", Usage: "describe the certificates of a file", ArgsUsage: "FILE",
				Flags: []cli.Flag{outputFlag()}, Action: action(sh.printing(sh.certInspect)),
			},
		},
	}
}

// required reads a setting that has no default.
func (s *settings) required(name string) string {
	x := s.find(name)
	if x.value == "" {
		s.faults = append(s.faults, fmt.Errorf("--%s is missing", name))
	}
	return x.value
}

// hosts reads a list of names and addresses for a certificate. An entry that can match no host is a fault.
func (s *settings) hosts(name string) []string {
	x := s.find(name)
	s.required(name)
	list := s.items(x)
	for _, h := range list {
		if net.ParseIP(h) == nil && strings.ContainsAny(h, ":/;") {
			s.fault(x, "%q is not a host name or IP address (no port, no URL)", h)
		}
	}
	return list
}

// cluster reads a cluster's name.
func (s *settings) cluster() string {
	x := s.find("cluster")
	if err := pki.ValidateCluster(x.value); err != nil {
		s.fault(x, "%v", err)
	}
	return x.value
}

// authority loads the authority that --ca names and returns it with its cluster's name. Earlier faults in the settings are
// reported first.
func (s *settings) authority() (*pki.Authority, string, error) {
	dir, x := s.required("ca"), s.find("cluster")
	if x.value != "" {
		s.cluster()
	}
	if err := s.err(); err != nil {
		return nil, "", err
	}
	ca, err := pki.LoadCA(dir)
	if missing := (*pki.Error)(nil); errors.As(err, &missing) && missing.Fault == pki.FaultMissing {
		return nil, "", &exitError{exitAuth, "certificate", fmt.Errorf("%s: missing", missing.Path), "--ca is the directory that 'flotilla cert init' wrote: it holds ca.crt and ca.key"}
	}
	if err != nil {
		return nil, "", err
	}
	switch own := ca.Cluster(); {
	case own == "" && x.value == "":
		s.fault(x, "the authority in %s does not say which cluster it is for: name it", dir)
	case own == "":
		return ca, x.value, nil
	case x.value != "" && x.value != own:
		s.fault(x, "the authority in %s is that of cluster %s: leave the flag away, or take the authority of cluster %s", dir, own, x.value)
	}
	return ca, ca.Cluster(), s.err()
}

func (sh *shell) certInit(_ context.Context, s *settings) error {
	dir, cluster, mode := s.required("out"), s.cluster(), s.output(sh)
	if err := s.err(); err != nil {
		return err
	}
	ca, err := pki.CreateCA(cluster)
	if err == nil {
		err = ca.WriteDir(dir)
	}
	return wrote(sh, mode, dir, err, pki.CAFile, pki.CAKeyFile)
}

func (sh *shell) certNode(_ context.Context, s *settings) error {
	dir, mode := s.required("out"), s.output(sh)
	s.required("node-id")
	id := wire.NodeID(s.number("node-id", 1, uint64(wire.MaxNodeID)))
	hosts := s.hosts("host")
	life := s.duration("validity", time.Minute, pki.CAValidity)
	ca, cluster, err := s.authority()
	if err != nil {
		return err
	}
	b, err := ca.IssueNode(cluster, id, hosts, life)
	if err == nil {
		err = b.WriteNew(dir)
	}
	return wrote(sh, mode, dir, err, pki.CAFile, pki.NodeFile, pki.NodeKeyFile)
}

// rights reads what a client certificate may do. An empty flag is a fault, so that a script's unset variable widens nothing.
func (s *settings) rights() pki.Rights {
	role, rights := "", pki.AllRights()
	if s.given("role") {
		role = s.oneOf("role", "all", "read-only", "metrics", "keyspace")
	}
	rights.ReadOnly = s.on("read-only") || role == "read-only"
	if s.given("keyspace") || role == "keyspace" {
		rights.Scope, rights.Keyspace = pki.ScopeKeyspace, s.required("keyspace")
		if err := rights.Validate(); err != nil && rights.Keyspace != "" {
			s.fault(s.find("keyspace"), "%v", err)
		}
	}
	if (role == "all" || role == "metrics") && !rights.All() {
		s.fault(s.find("role"), "%s goes with neither --keyspace nor --read-only", role)
	}
	if role == "metrics" {
		return pki.Rights{Scope: pki.ScopeMetrics}
	}
	return rights
}

func (sh *shell) certClient(_ context.Context, s *settings) error {
	dir, mode, rights := s.required("out"), s.output(sh), s.rights()
	life := s.duration("validity", time.Minute, pki.CAValidity)
	ca, cluster, err := s.authority()
	if err != nil {
		return err
	}
	b, err := ca.IssueClientWithRights(cluster, rights, life)
	if err == nil {
		err = b.WriteNew(dir)
	}
	return wrote(sh, mode, dir, err, pki.CAFile, pki.ClientFile, pki.ClientKeyFile)
}

// wrote prints the files written to dir, or returns err if that is not nil.
func wrote(sh *shell, mode, dir string, err error, files ...string) error {
	if err != nil {
		return err
	}
	return sh.doneAs(mode, fmt.Sprintf("wrote %s to %s", strings.Join(files, ", "), dir), struct {
		Dir   string   `json:"dir"`
		Files []string `json:"files"`
	}{dir, files})
}

func (sh *shell) certInspect(s *settings, mode string) error {
	if err := refuseDirectory(s.args[0]); err != nil {
		return err
	}
	infos, err := pki.Inspect(s.args[0])
	if err != nil {
		return err
	}
	for _, c := range infos {
		role := ""
		if name, rights, err := pki.ParseRights(c.Name); err == nil && name.Role == pki.RoleClient {
			role = rights.String()
		}
		t := newTable("field", "value")
		t.row("name", orDash(c.Name))
		t.row("subject", c.Subject)
		t.row("issuer", c.Issuer)
		t.row("authority", c.CA)
		t.row("hosts", orDash(strings.Join(c.Hosts, ", ")))
		t.row("valid", c.NotBefore.Format(time.RFC3339)+" to "+c.NotAfter.Format(time.RFC3339))
		t.row("expired", c.Expired)
		t.row("key", c.Algorithm)
		t.row("sha256", c.SHA256)
		t.row("serial", c.Serial)
		if role != "" {
			t.row("role", role)
		}
		err = errors.Join(err, sh.show(mode, t.String(), struct {
			pki.Info
			Role string `json:"role,omitempty"`
		}{c, role}))
	}
	return err
}

// refuseDirectory fails if path is a directory, and suggests the certificates in it.
func refuseDirectory(path string) error {
	if info, err := os.Stat(path); err != nil || !info.IsDir() {
		return nil // reading the file will report any problem
	}
	names, _ := fs.Glob(os.DirFS(path), "*.crt") // the pattern is valid
	if len(names) == 0 {
		return usagef("name a file")("%s is a directory, without a certificate in it", path)
	}
	return usagef("name a file in it: %s", strings.Join(names, ", "))("%s is a directory", path)
}
