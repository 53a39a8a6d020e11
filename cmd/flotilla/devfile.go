package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/textutil"
)

// devFileName is where client commands find a running dev in the working directory.
const devFileName = ".flotilla-dev.json"

const maxDevFileBytes = 64 << 10

// devFile is the content of devFileName.
type devFile struct {
	Endpoints []string `json:"endpoints"`
	TLSDir    string   `json:"tls_dir"`
	HTTP      []string `json:"http"`
	PID       int      `json:"pid"`
	// Etcd has the nodes' etcd ports, which have no TLS.
	Etcd []string `json:"etcd"`
	// Control and Secret are those of devControl.
	Control string `json:"control"`
	Secret  string `json:"secret"`
}

// readDevFile returns the file in the working directory, or false if there is none. A file left by a killed dev is an error,
// which explains more than a timeout would.
func readDevFile() (devFile, bool, error) {
	var d devFile
	text, err := readOwnFile(devFileName, os.Geteuid())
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
		return d, false, &exitError{
			exitUnavailable, "dev_gone", fmt.Errorf("the flotilla dev that %s names (process %d) is gone", devFileName, d.PID),
			"start it again: flotilla dev; for another cluster give --endpoints and --tls-dir",
		}
	}
	return d, true, nil
}

// readOwnFile returns the text of a file that user owns. In a shared directory anybody can leave a file, and it would decide where
// a command sends its data and whom it trusts. The open file is checked, so it cannot be swapped meanwhile.
func readOwnFile(path string, user int) (string, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // somebody's pipe must not hold the command up
	if err != nil {
		return "", err
	}
	defer f.Close()
	for _, stat := range []func() (fs.FileInfo, error){f.Stat, func() (fs.FileInfo, error) { return os.Lstat(path) }} {
		info, err := stat()
		if err != nil {
			return "", err
		}
		if owner, ok := info.Sys().(*syscall.Stat_t); ok && int(owner.Uid) != user {
			return "", fmt.Errorf("it belongs to user %d, not to you, so it is not trusted", owner.Uid)
		}
	}
	return textutil.ReadAll(f, maxDevFileBytes)
}

// running reports whether the process that wrote d is there.
func (d devFile) running() bool {
	return d.PID <= 0 || !errors.Is(syscall.Kill(d.PID, 0), syscall.ESRCH)
}

// write stores d atomically. If another dev runs in this directory, its file stays and holder is its process id.
func (d devFile) write() (holder int, err error) {
	if other, found, _ := readDevFile(); found && other.PID > 0 {
		return other.PID, nil
	}
	d.PID = os.Getpid()
	raw, err := json.MarshalIndent(d, "", "  ")
	if err != nil {
		return 0, err
	}
	return 0, fileutil.WriteAtomicMode(devFileName, append(raw, '\n'), 0o600)
}

// removeDevFile removes the file if it names this process. Another dev may have replaced it.
func removeDevFile() error {
	if now, found, _ := readDevFile(); !found || now.PID != os.Getpid() {
		return nil
	}
	return os.Remove(devFileName)
}
