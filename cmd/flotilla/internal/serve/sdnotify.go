package serve

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"strings"
	"time"

	"flotilla/cmd/flotilla/internal/exit"

	"golang.org/x/sys/unix"
)

// systemd reports the service's state, if systemd started it. See sd_notify(3).
type systemd struct {
	log *slog.Logger
	// started is set once READY was sent.
	started bool
	// status is the line that `systemctl status` shows.
	status string
}

// waiting says why the node is not ready.
func (d *systemd) waiting() {
	d.status = "waiting for the other nodes; see: flotilla health"
	d.send("STATUS=" + d.status)
}

// ready ends `systemctl start`.
func (d *systemd) ready(status string) {
	d.started, d.status = true, status
	d.send("READY=1\nSTATUS=" + status)
}

// reload runs fn between the two messages of Type=notify-reload. The protocol has no failed reload,
// so an error goes into the status. Before the node was ready nothing is sent, because the closing
// READY would end the start.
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

// ended puts the error that ends the process into the status, and returns it. Under systemd, a
// permission error gets an exit code that keeps the unit from restarting, because an operator must
// fix it.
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

// send writes one datagram to NOTIFY_SOCKET. Package net takes a leading @ for an abstract socket,
// as systemd does.
func (d *systemd) send(state string) {
	path := os.Getenv("NOTIFY_SOCKET")
	if path == "" {
		return
	}
	conn, err := net.Dial("unixgram", path)
	if err == nil {
		// A service manager that does not read must not block the node.
		_ = conn.SetWriteDeadline(time.Now().Add(time.Second))
		_, err = conn.Write([]byte(state))
		err = errors.Join(err, conn.Close())
	}
	if err != nil {
		d.log.Warn("systemd not told", "state", state, "error", err)
	}
}
