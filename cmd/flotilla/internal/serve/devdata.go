package serve

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/sys/fileutil"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// "flotilla dev", called dev here, runs a local cluster for development. It writes to two
// directories: d.dir for the data, and d.tlsDir for a client's certificates. The data directory
// holds the cluster's CA in ca/, and the nodes in node-1/, node-2/ and so on.
//
// dev must never overwrite the data or the certificates of a real cluster. There are two
// safeguards:
//   - A directory that is named by the environment, rather than by a flag, usually belongs to a
//     real node. So it is ignored, unless it has the data of an earlier dev run.
//   - Any directory is refused if it holds data or certificates that dev did not make. Those are
//     called foreign. dev recognizes its own by a marker file (devMarkerFile).

// chooseDirs sets d.dir and d.tlsDir from the settings, and applies both safeguards. It leaves a
// field empty if no usable directory is given for it.
func (d *devCluster) chooseDirs(s *cmdline.Settings) error {
	data := s.Text("data")
	madeEarlier := shell.Exists(data, "node-1") && madeByDev(data)
	if madeEarlier {
		d.dir = s.Find("data").Value
	} else {
		d.dir = d.unlessInherited(s, "data")
	}
	d.tlsDir = d.unlessInherited(s, "tls-dir")
	if d.dir != "" {
		d.tlsDir = cmp.Or(d.tlsDir, filepath.Join(d.dir, "tls"))
	}
	return d.refuseForeign()
}

// unlessInherited returns the value of the named setting. If that comes from the environment, it
// warns and returns "" instead.
func (d *devCluster) unlessInherited(s *cmdline.Settings, name string) string {
	setting := s.Find(name)
	if s.Inherited(setting) {
		fmt.Fprintf(d.sh.Err, "flotilla: dev ignores %s and leaves %s alone; to write there, give --%s\n",
			setting.Where, setting.Value, name)
		return ""
	}
	return setting.Value
}

// refuseForeign fails if dev would write into a directory with data or certificates that it did
// not create.
func (d *devCluster) refuseForeign() error {
	refuse := func(flag, dir, what string) error {
		return exit.Named(
			exit.Refused,
			"not_empty",
			fmt.Errorf("%s holds %s that dev did not make", dir, what),
			"it is left alone: choose another --"+flag,
		)
	}
	if d.dir != "" {
		// dev puts its nodes in subdirectories, so a catalog at the top belongs to a real node. A
		// directory that is laid out like dev's is accepted only if dev really made it.
		isNodeDir := shell.Exists(d.dir, "catalog.db")
		hasDevLayout := shell.Exists(d.dir, "ca", pki.CAFile) || shell.Exists(d.dir, "node-1", "catalog.db")
		if isNodeDir || (hasDevLayout && !madeByDev(d.dir)) {
			return refuse("data", d.dir, "a node or a CA")
		}
	}

	if d.tlsDir != "" && d.foreignCertificates(d.tlsDir) {
		return refuse("tls-dir", d.tlsDir, "certificates")
	}
	return nil
}

// devMarkerFile is the name of the marker file. It is a copy of ca.crt, which dev puts beside each
// ca.crt that it writes. The cluster name in the certificate could not serve as the mark, because a
// real cluster may be named "dev" too.
const devMarkerFile = ".made-by-dev"

func markAsDev(dir string, ca *pki.Authority) error {
	return fileutil.WriteAtomicMode(filepath.Join(dir, devMarkerFile), ca.PEM(), 0o644)
}

// markedAsDev reports whether dev wrote the ca.crt that is in dir.
func markedAsDev(dir string) bool { return trustsOnly(dir, filepath.Join(dir, devMarkerFile)) }

// trustsOnly reports whether the file ca.crt in dir has the same content as the file at path.
// Whoever uses dir then trusts that CA and no other.
func trustsOnly(dir, path string) bool {
	have, errHave := os.ReadFile(filepath.Join(dir, pki.CAFile))
	want, errWant := os.ReadFile(path)
	return errHave == nil && errWant == nil && bytes.Equal(have, want)
}

// madeByDev reports whether dir is the data directory of a dev run. Its CA must have dev's cluster
// name, and there must be a marker file. Version 0.1 left no marker file, so a subdirectory with a
// node's catalog is accepted in its place.
func madeByDev(dir string) bool {
	ca, err := pki.LoadCA(filepath.Join(dir, "ca"))
	nodes, _ := fs.Glob(os.DirFS(filepath.Clean(dir)), "node-*/catalog.db") // the pattern is valid
	return err == nil && ca.Cluster() == devClusterName && (markedAsDev(filepath.Join(dir, "ca")) || len(nodes) > 0)
}

// foreignCertificates reports whether dir has certificates or keys that dev must not overwrite.
func (d *devCluster) foreignCertificates(dir string) bool {
	switch {
	case d.dir != "" && trustsOnly(dir, filepath.Join(d.dir, "ca", pki.CAFile)):
		// dir trusts the CA of this dev cluster, so all in it belongs to that cluster. That may
		// include the certificate of a node that has joined it.
		return false
	case shell.Exists(dir, pki.NodeFile) || shell.Exists(dir, pki.CAKeyFile):
		// dev never writes a node's certificate or a CA's key to this directory.
		return true
	}
	// dev does write these three files, so they are foreign only if the marker is missing.
	return !markedAsDev(dir) &&
		(shell.Exists(dir, pki.CAFile) || shell.Exists(dir, pki.ClientFile) || shell.Exists(dir, pki.ClientKeyFile))
}

// reuseEarlierSettings takes the numbers of nodes and groups, and the base port, from the data of
// an earlier run, if d.dir has any. It returns an error if a flag contradicts them.
func (d *devCluster) reuseEarlierSettings(s *cmdline.Settings) error {
	path := filepath.Join(d.dir, "node-1", "catalog.db")
	if _, err := os.Stat(path); d.dir == "" || errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	view, err := catalog.Inspect(path, shell.LockTimeout)
	if err != nil {
		return err
	}

	// The base port is the port of node 1.
	first, found := view.Topology.Find(1)
	_, text, _ := net.SplitHostPort(first.Addr)
	port, err := strconv.Atoi(text)
	// Born says that the node has founded or joined a cluster. If the catalog does not look like
	// dev's, leave the settings alone. Opening the nodes will report any problem.
	if !view.Born || !found || err != nil {
		return nil
	}

	meta, _ := view.FindGroup(wire.MetadataGroup)
	// Count the nodes with which group 0 was bootstrapped (its Origin), because others may have
	// been added since.
	initialNodes := len(meta.Origin.Voters) + len(meta.Origin.Learners)
	contradicted := false
	stored := []struct {
		flag     string
		current  *int // the value for this run
		original int  // the value with which the data was made
	}{
		{"nodes", &d.size, initialNodes},
		{"groups", &d.groups, int(view.Settings.Groups)},
		{"base-port", &d.basePort, port},
	}
	for _, x := range stored {
		if s.Given(x.flag) && *x.current != x.original {
			contradicted = true
		}
		*x.current = x.original
	}

	d.reusesData = true
	if contradicted {
		// Usagef takes the hint, and returns a function that formats the error.
		return cmdline.Usagef("leave out those flags, or choose another --data")(
			"%s was made with --nodes %d --groups %d --base-port %d", d.dir, d.size, d.groups, d.basePort)
	}
	return nil
}
