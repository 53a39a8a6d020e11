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

// devFileName is the file that "flotilla dev" writes to its working directory, so that client
// commands can find the cluster.
const devFileName = ".flotilla-dev.json"

// DevFile is the content of devFileName.
type DevFile struct {
	Endpoints []string `json:"endpoints"`
	TLSDir    string   `json:"tls_dir"`
	HTTP      []string `json:"http"`
	PID       int      `json:"pid"`
	// Etcd has the nodes' etcd ports, which have no TLS.
	Etcd []string `json:"etcd"`
	// Control and Secret are the address and the secret of the port for "dev kill" and "dev
	// restart".
	Control string `json:"control"`
	Secret  string `json:"secret"`
}

// ReadDevFile returns the file in the working directory, or false if there is none. A file left by
// a killed dev is an error, which explains more than a timeout would.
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

// running reports whether the process that wrote d exists. Without a process id, it assumes so.
func (d DevFile) running() bool {
	return d.PID <= 0 || !errors.Is(syscall.Kill(d.PID, 0), syscall.ESRCH)
}

// Write stores d atomically. If another dev runs in this directory, its file stays and holder is
// its process id.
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
	return 0, fileutil.WriteOwn(devFileName, append(raw, '\n')) // ReadDevFile checks the owner
}

// RemoveDevFile removes the file if it names this process. Another dev may have replaced it.
func RemoveDevFile() error {
	if now, found, _ := ReadDevFile(); !found || now.PID != os.Getpid() {
		return nil
	}
	return os.Remove(devFileName)
}
