package rig

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"flotilla/integration/internal/testbed"
)

// These are the executables that tests run. Each is built or looked up when it is first needed.
// Crashpoints is a build of flotilla that a test can make kill itself at chosen places in the code.
//
// Etcd, Etcdctl and Etcdutl are built in the Go module of the current directory, whose go.mod must
// list them as tools.
var (
	Flotilla, Crashpoints = testbed.Flotilla, testbed.Crashpoints

	Etcd    = tool("etcd", "go.etcd.io/etcd/server/v3")
	Etcdctl = tool("etcdctl", "go.etcd.io/etcd/etcdctl/v3")
	Etcdutl = tool("etcdutl", "go.etcd.io/etcd/etcdutl/v3")
	// DebianEtcd is the etcd that scripts/programs.sh has unpacked, or else the installed one.
	// Debian 12 has version 3.4.
	DebianEtcd = testbed.NewProgram("debian_etcd", findDebianEtcd)
	// Etcd35 and Etcd36 are built in modules of their own, because a module can have only one
	// version of etcd.
	Etcd35, Etcd36 = release("etcd35", "3.5"), release("etcd36", "3.6")
)

// release returns the etcd server of the given version, which is built in the module
// integration/etcd/releases/VERSION.
func release(name, version string) *Program {
	return testbed.NewProgram(name, func() (string, error) {
		module, err := testbed.Output(exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "flotilla/integration/etcd"))
		if err != nil {
			return "", err
		}
		return testbed.Build(
			"go.etcd.io/etcd/server/v3",
			"-C",
			filepath.Join(strings.TrimSpace(module), "releases", version),
		)
	})
}

func tool(name, pkg string) *Program {
	return testbed.NewProgram(name, func() (string, error) { return testbed.Build(pkg) })
}

// DebianRoot returns the directory into which scripts/programs.sh unpacks Debian's packages.
func DebianRoot() string {
	return filepath.Join(cmp.Or(os.Getenv("FLOTILLA_PROGRAMS"), "/var/cache/flotilla-programs"), "root")
}

func findDebianEtcd() (string, error) {
	const installed = "/usr/bin/etcd"
	if path, err := exec.LookPath(filepath.Join(DebianRoot(), installed)); err == nil {
		return path, nil
	}
	return exec.LookPath(installed)
}
