package serve

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"strings"

	"flotilla/cmd/flotilla/internal/exit"

	"github.com/coreos/go-systemd/v22/daemon"
	"golang.org/x/sys/unix"
)

// systemd reports the node's state to systemd, if systemd has started it. Otherwise its methods
// send nothing. See sd_notify(3).
//
// systemd passes the path of a socket in the variable NOTIFY_SOCKET. The service sends lines of the
// form NAME=VALUE to it:
//   - READY=1 says that the start, or a reload, is complete.
//   - RELOADING=1 says that a reload has begun.
//   - STOPPING=1 says that the service is shutting down.
//   - STATUS= sets the line that `systemctl status` shows.
type systemd struct {
	log *slog.Logger
	// started is set once READY was sent.
	started bool
	// status is the line that `systemctl status` shows.
	status string
}

// waiting reports that the node is not ready yet, because it waits for the other nodes.
func (d *systemd) waiting() {
	d.status = "waiting for the other nodes; see: flotilla health"
	d.send("STATUS=" + d.status)
}

// waitingForRenewal reports that the node cannot start, because of the certificate's fault err.
func (d *systemd) waitingForRenewal(err error) {
	d.status = "waiting for a valid certificate: " + strings.ReplaceAll(err.Error(), "\n", "; ")
	d.send("STATUS=" + d.status)
}

// ready reports that the node has started, which lets `systemctl start` return.
func (d *systemd) ready(status string) {
	d.started, d.status = true, status
	d.send("READY=1\nSTATUS=" + status)
}

// reload calls fn, which reloads the node's files. It sends RELOADING before and READY after, as a
// unit of Type=notify-reload must. The protocol cannot report a failed reload, so an error is added
// to the status line.
//
// If the node is not ready yet, nothing is sent, because systemd would take that READY for the end
// of the start.
func (d *systemd) reload(fn func() error) {
	if !d.started {
		_ = fn() // fn logs its error
		return
	}
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // fails only for an unknown clock
	d.send(fmt.Sprintf("RELOADING=1\nMONOTONIC_USEC=%d", now.Nano()/1000))
	status := d.status
	if err := fn(); err != nil {
		status += "; reload failed: " + strings.ReplaceAll(err.Error(), "\n", "; ")
	}
	d.send("READY=1\nSTATUS=" + status)
}

// ended puts err, the error with which the process ends, into the status line, and returns it. If
// systemd has started the process, a permission error is given the exit code exit.Usage. The unit
// does not restart after that code, which is right because an operator must fix the
// permissions first.
func (d *systemd) ended(err error) error {
	if err == nil || os.Getenv("NOTIFY_SOCKET") == "" {
		return err
	}
	e := exit.Classify(err)
	if e.Name == "file" && errors.Is(err, fs.ErrPermission) {
		e = exit.Named(exit.Usage, e.Name, err, "the service's user must own its files: run chown -R on the data directory and the certificates")
		err = e
	}
	d.status = strings.ReplaceAll(strings.TrimSpace("stopped: "+e.Error()+"\n"+e.Hint), "\n", "; ")
	d.send("STATUS=" + d.status)
	return err
}

func (d *systemd) stopping() { d.send("STOPPING=1\nSTATUS=") }

// send writes one datagram to NOTIFY_SOCKET, if that is set.
func (d *systemd) send(state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		d.log.Warn("systemd not told", "state", state, "error", err)
	}
}
