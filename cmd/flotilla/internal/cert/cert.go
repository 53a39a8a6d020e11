package cert

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/textutil"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"

	"github.com/urfave/cli/v2"
)

// Command returns "flotilla cert", whose subcommands create a cluster's CA, and issue, inspect and
// revoke certificates.
//
// The functions of the subcommands all begin by reading their flags from a cmdline.Settings.
// Reading a flag returns no error. The Settings collect all mistakes, and s.Err reports them
// together. mode is the output format that -o selects. A bundle is a new certificate with its key
// and its CA's certificate.
func Command(sh *shell.Shell) *cli.Command {
	cluster := cmdline.Text("cluster", "", "`NAME` of the cluster the certificate is for (default: the CA's)")
	ca := cmdline.Text("ca", "", "`DIR` with ca.crt and ca.key, as made by cert init")
	out := cmdline.Text("out", "", "`DIR` to write to; made with mode 0700")
	validity := cmdline.Text("validity", textutil.FormatDuration(pki.NodeValidity),
		"how long the certificate is valid, a `DURATION` such as 12h, 90d or 10y; it ends with its CA at the latest")
	force := cmdline.Toggle("force", "replace the key and the certificate in --out, to renew them; rights and hosts stay unless a flag changes them")
	return &cli.Command{
		Name:  "cert",
		Usage: "issue, inspect and revoke certificates; private keys are written with mode 0600",
		Subcommands: append([]*cli.Command{
			{
				Name: "init", Usage: "create a CA: ca.crt and ca.key; keep the key off the nodes",
				Flags: []cli.Flag{
					cmdline.Text("cluster", "flotilla", "`NAME` of the cluster that the CA is for"),
					out,
					shell.OutputFlag(),
				},
				Action: sh.Action(certInit),
			}, {
				Name:  "node",
				Usage: "issue the certificate of one node: ca.crt, node.crt, node.key",
				Flags: []cli.Flag{
					ca, cmdline.Text("node-id", "", "the node's `ID`"),
					cmdline.Text("host", "",
						"`HOST[,HOST]`: names and addresses of its HTTP port and etcd port; *.DOMAIN covers a name per keyspace"),
					cluster, validity, out, force, shell.YesFlag(), shell.OutputFlag(),
				},
				Action: sh.Action(certNode),
			}, {
				Name:  "client",
				Usage: "issue a client's certificate: ca.crt, client.crt, client.key",
				Flags: []cli.Flag{
					ca,
					cmdline.Text("role", "", "the client's role, `all|read-only|metrics|keyspace|proxy|standby`; a new certificate needs this or --keyspace"),
					cmdline.Text("keyspace", "", "allow only keyspace `NAME`, at the etcd port"),
					cmdline.Toggle("read-only", "allow only reads"),
					cluster,
					validity,
					out,
					force,
					shell.YesFlag(),
					shell.OutputFlag(),
				},
				Action: sh.Action(certClient),
			}, {
				Name:   "token",
				Usage:  "create a token for --http-token-file; it is written to http.token and printed, and an existing one is kept",
				Flags:  []cli.Flag{out, shell.OutputFlag()},
				Action: sh.Action(certToken),
			}, {
				Name:      "inspect",
				Usage:     "describe the certificates of a file",
				ArgsUsage: "FILE",
				Flags:     []cli.Flag{shell.OutputFlag()},
				Action:    cmdline.Action(sh.Printing(certInspect)),
			},
		}, revokeCommands(sh)...),
	}
}

// loadCA loads the CA in the directory --ca, and returns it with the name of its cluster. The name
// is normally in the CA's certificate, and --cluster must then agree with it. If the CA has none,
// --cluster is required. loadCA calls s.Err, so it also reports the mistakes in the flags that its
// caller has read.
func loadCA(s *cmdline.Settings) (*pki.Authority, string, error) {
	dir, given := shell.ReadRequired(s, "ca"), s.Find("cluster")
	if given.Value != "" {
		shell.ReadClusterName(s)
	}
	if err := s.Err(); err != nil {
		return nil, "", err
	}

	ca, err := pki.LoadCA(dir)
	if missing := (*pki.Error)(nil); errors.As(err, &missing) && missing.Fault == pki.FaultMissing {
		return nil, "", exit.Named(exit.Auth, "certificate", fmt.Errorf("%s: missing", missing.Path),
			"--ca is the directory that 'flotilla cert init' wrote: it holds ca.crt and ca.key")
	}
	if err != nil {
		return nil, "", err
	}

	switch own := ca.Cluster(); {
	case own == "" && given.Value == "":
		s.Invalid(given, "the CA in %s does not say which cluster it is for: name the cluster", dir)
	case own == "":
		return ca, given.Value, nil
	case given.Value != "" && given.Value != own:
		s.Invalid(given, "the CA in %s belongs to cluster %s: leave out the flag, or use the CA of cluster %s",
			dir, own, given.Value)
	}
	return ca, ca.Cluster(), s.Err()
}

func certInit(_ context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	dir := shell.ReadRequired(s, "out")
	cluster := shell.ReadClusterName(s)
	mode := shell.ReadOutput(s, sh)
	if err := s.Err(); err != nil {
		return err
	}

	ca, err := pki.CreateCA(cluster)
	if err == nil {
		err = ca.WriteDir(dir)
	}
	if err != nil {
		return err
	}

	return printWritten(
		sh,
		mode,
		dir,
		certSummary{Role: "authority", NotAfter: ca.Certificate.NotAfter},
		pki.CAFile,
		pki.CAKeyFile,
	)
}

func certNode(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	dir := shell.ReadRequired(s, "out")
	mode := shell.ReadOutput(s, sh)
	var id wire.NodeID
	var hosts []string
	// With --force the command renews the certificate in --out, which is old. The node's id and
	// hosts then default to those in old. If old is unreadable, they must be given as for a new
	// certificate.
	old, _ := readReplaced(s, pki.NodeFile, pki.NodeKeyFile)
	if old != nil {
		id, hosts = old.name.Node, old.Hosts
	}
	if old == nil || s.Given("node-id") {
		shell.ReadRequired(s, "node-id")
		id = wire.NodeID(s.Number("node-id", 1, uint64(wire.MaxNodeID)))
	}
	if old == nil || s.Given("host") {
		hosts = shell.ReadHosts(s, "host")
	}

	yes := s.On("yes")
	ttl := s.Duration("validity", time.Minute, pki.CAValidity)
	ca, cluster, err := loadCA(s)
	if err != nil {
		return err
	}

	// Issue the certificate in memory. If it lacks hosts that the old one has, or is shorter,
	// warn the user and ask before writing it.
	bundle, err := ca.IssueNode(cluster, id, hosts, ttl)
	if err == nil {
		err = sh.ConfirmAndRun(ctx, shell.Loss{
			Question: "Replace it?",
			Rights:   append(lostHosts(old, bundle), lostValidity(old, bundle, ttl)...),
			Yes:      yes,
		}, func() error { return writeBundle(s, bundle, dir) })
	}
	if err != nil {
		return err
	}

	return printWritten(
		sh,
		mode,
		dir,
		summaryOf(bundle.Name, pki.AllRights(), bundle.Certificate.NotAfter),
		pki.CAFile,
		pki.NodeFile,
		pki.NodeKeyFile,
	)
}

func certClient(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	dir := shell.ReadRequired(s, "out")
	mode := shell.ReadOutput(s, sh)
	yes := s.On("yes")
	// changes says how the rights differ from those of a certificate that --force replaces. The
	// user is asked to confirm them.
	rights, changes := readClientRights(s)
	ttl := s.Duration("validity", time.Minute, pki.CAValidity)
	ca, cluster, err := loadCA(s)
	if err != nil {
		return err
	}

	bundle, err := ca.IssueClientWithRights(cluster, rights, ttl)
	if err == nil {
		old, _ := readReplaced(s, pki.ClientFile, pki.ClientKeyFile) // checked above
		changes = append(changes, lostValidity(old, bundle, ttl)...)
		err = sh.ConfirmAndRun(ctx, shell.Loss{Question: "Replace it?", Rights: changes, Yes: yes}, func() error {
			return writeBundle(s, bundle, dir)
		})
	}
	if err != nil {
		return err
	}

	return printWritten(
		sh,
		mode,
		dir,
		summaryOf(bundle.Name, rights, bundle.Certificate.NotAfter),
		pki.CAFile,
		pki.ClientFile,
		pki.ClientKeyFile,
	)
}

// writeBundle writes the files of b to dir. It replaces existing ones only with --force.
func writeBundle(s *cmdline.Settings, b *pki.Bundle, dir string) error {
	if s.On("force") {
		return b.Replace(dir)
	}
	err := b.WriteNew(dir)
	exists, ok := errors.AsType[*pki.Error](err)
	if ok && exists.Fault == pki.FaultExists && exists.Detail == "" {
		return exit.Named(exit.Auth, "certificate", fmt.Errorf("%s: exists already", exists.Path),
			"choose an empty directory; to renew the certificate, add --force")
	}
	return err
}

// printWritten prints the files written to dir, and what their certificate allows.
func printWritten(sh *shell.Shell, mode, dir string, summary certSummary, files ...string) error {
	return sh.ShowDone(mode, fmt.Sprintf("wrote %s to %s\n%s", strings.Join(files, ", "), dir, summary), struct {
		Dir   string   `json:"dir"`
		Files []string `json:"files"`
		certSummary
	}{dir, files, summary})
}

func certInspect(sh *shell.Shell, s *cmdline.Settings, mode string) error {
	if err := refuseDirectory(s.Args[0]); err != nil {
		return err
	}
	infos, err := pki.Inspect(s.Args[0])
	if err != nil {
		return err
	}

	for _, c := range infos {
		var summary certSummary
		if name, rights, err := pki.ParseRights(c.Name); err == nil {
			summary = summaryOf(name, rights, c.NotAfter)
		}

		t := shell.NewTable("field", "value")
		t.Row("name", shell.OrDash(c.Name))
		t.Row("subject", c.Subject)
		t.Row("issuer", c.Issuer)
		t.Row("authority", c.CA)
		t.Row("hosts", shell.OrDash(strings.Join(c.Hosts, ", ")))
		t.Row("valid", c.NotBefore.Format(time.RFC3339)+" to "+c.NotAfter.Format(time.RFC3339))
		t.Row("expired", c.Expired)
		t.Row("key", c.Algorithm)
		t.Row("sha256", c.SHA256)
		t.Row("serial", c.Serial)
		if summary.Role != "" {
			t.Row("role", summary.Role)
			t.Row("keyspace", summary.keyspaceText())
		}

		if c.UnsafeForProxy {
			t.Row("warning", "behind etcd grpc-proxy, every caller has these rights: give a proxy a certificate of --role proxy")
		}
		err = errors.Join(err, sh.Show(mode, t.String(), struct {
			pki.Info
			Role     string `json:"role,omitempty"`
			Keyspace string `json:"keyspace,omitempty"`
		}{c, summary.Role, summary.Keyspace}))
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
		return cmdline.Usagef("name a file")("%s is a directory, without a certificate in it", path)
	}
	return cmdline.Usagef("name a file in it: %s", strings.Join(names, ", "))("%s is a directory", path)
}

// httpTokenFile is the name of the file that "cert token" writes.
const httpTokenFile = "http.token"

// certToken creates a random token for the HTTP port, writes it to a file, and prints it. If the
// file exists, it prints the token in it instead. The command is meant for places that have no
// other tool to generate a secret, such as the container image.
func certToken(_ context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	dir := shell.ReadRequired(s, "out")
	mode := shell.ReadOutput(s, sh)
	if err := s.Err(); err != nil {
		return err
	}

	path := filepath.Join(dir, httpTokenFile)
	if !shell.Exists(path) {
		if err := fileutil.MkdirAll(dir); err != nil {
			return err
		}
		if err := fileutil.WriteAtomicMode(path, []byte(rand.Text()+"\n"), 0o600); err != nil {
			return err
		}
	}

	token, err := shell.ReadHTTPToken(path)
	if err != nil {
		return err
	}
	// If the output is redirected to a new file, make that file readable only by its owner.
	shell.KeepPrivate(sh.Out)
	return sh.Show(mode, string(token), map[string]string{"token": string(token), "file": path})
}
