package connect

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/sys/fileutil"
)

// devFileName is the file that "flotilla dev" writes to its working directory. That command runs a
// local cluster for development. Client commands in the same directory read the file, and so find
// the cluster without flags.
const devFileName = ".flotilla-dev.json"

// DevFile is the content of devFileName. Endpoints and HTTP have the addresses of the nodes' ports
// for flotilla's clients and for HTTP. TLSDir has the certificate with which to connect. PID is the
// process id of "flotilla dev".
type DevFile struct {
	Endpoints []string `json:"endpoints"`
	TLSDir    string   `json:"tls_dir"`
	HTTP      []string `json:"http"`
	PID       int      `json:"pid"`
	// Etcd has the nodes' etcd ports, which have no TLS.
	Etcd []string `json:"etcd"`
	// Control is the address at which "flotilla dev" takes the commands "dev kill" and "dev
	// restart". They must present Secret.
	Control string `json:"control"`
	Secret  string `json:"secret"`
}

// ReadDevFile returns the file in the working directory, or false if there is none. It fails if the
// file belongs to another user, who could otherwise direct this user's commands to another cluster.
// It also fails if the process that wrote the file is gone. That error tells the user more than the
// timeout of a connection would.
func ReadDevFile() (DevFile, bool, error) {
	var d DevFile
	text, err := shell.ReadOwnFile(devFileName, os.Geteuid())
	if errors.Is(err, fs.ErrNotExist) {
		return d, false, nil
	}
	if err == nil {
		err = json.Unmarshal([]byte(text), &d)
	}
	if err == nil && (len(d.Endpoints) == 0 || d.TLSDir == "") {
		err = errors.New("endpoints or tls_dir is missing")
	}
	if err != nil {
		return d, false, cmdline.Usagef("remove it, or give --endpoints and --tls-dir")("%s: %w", devFileName, err)
	}

	if !d.running() {
		return d, false, exit.Named(
			exit.Unavailable,
			"dev_gone",
			fmt.Errorf("the flotilla dev that %s names (process %d) is gone", devFileName, d.PID),
			"start it again: flotilla dev; for another cluster give --endpoints and --tls-dir",
		)
	}
	return d, true, nil
}

// running reports whether the process that wrote d exists, by sending it the null signal. If d has
// no process id, it reports true.
func (d DevFile) running() bool {
	return d.PID <= 0 || !errors.Is(syscall.Kill(d.PID, 0), syscall.ESRCH)
}

// Write stores d atomically, with the id of this process. If another "flotilla dev" is running in
// this directory, Write leaves that process's file in place, and returns its process id as holder.
func (d DevFile) Write() (holder int, err error) {
	// A file with our own process id is stale: in a container, each start gets the same id.
	if other, found, _ := ReadDevFile(); found && other.PID > 0 && other.PID != os.Getpid() {
		return other.PID, nil
	}
	d.PID = os.Getpid()
	raw, err := json.MarshalIndent(d, "", "  ")
	if err != nil {
		return 0, err
	}
	// owned by this user, as ReadDevFile requires
	return 0, fileutil.WriteOwn(devFileName, append(raw, '\n'))
}

// RemoveDevFile removes the file, unless another "flotilla dev" has replaced it with its own.
func RemoveDevFile() error {
	if now, found, _ := ReadDevFile(); !found || now.PID != os.Getpid() {
		return nil
	}
	return os.Remove(devFileName)
}
