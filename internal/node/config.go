package node

import (
	"context"
	"net"
	"time"

	"flotilla"
	"flotilla/server"
	"flotilla/server/audit"
	"flotilla/server/etcd"
	"flotilla/server/keyspaces"
)

// Config describes a node. Only Host is required.
type Config struct {
	// ChecksOff names the flags with which the operator has switched off checks for damage. The log
	// and the status warn of them.
	ChecksOff []string
	// ReusesNames reserves no name for a former tenant. It is for `flotilla dev`.
	ReusesNames bool
	// Flags returns the flags in effect, for the debug bundle. It may be nil.
	Flags func() any

	// Host is the host's configuration, and its Logger is that of all parts. Without NewMachine,
	// the groups run package kv.
	Host flotilla.Config
	// Memory is the budget of the keyspaces in bytes, as in mvcc.Options.
	Memory int64
	// FreeSpace is passed to mvcc.Options, for tests.
	FreeSpace func(dir string) (int64, error)
	// DialSource connects to the sources that keyspaces follow, for tests. If it is nil, TCP
	// is used.
	DialSource func(ctx context.Context, addr string) (net.Conn, error)
	// Retention is the history that keyspaces keep. It also holds for a node without an etcd port.
	Retention keyspaces.Retention
	// BusyWriteTime is for keyspaces.Node.SetBusyWriteTime.
	BusyWriteTime time.Duration

	// Server has the settings of the native server. Start sets the fields that connect it to
	// metrics, keyspaces, backup and audit log.
	Server server.Config
	// HTTPListener is the HTTP port, or nil. With HTTPTLS it is served with the host's certificate.
	HTTPListener net.Listener
	HTTPTLS      bool

	// EtcdListener is the etcd port, or nil.
	EtcdListener net.Listener
	// Etcd has the settings of that port. Unless they are set, it takes its timeouts, logs and
	// metrics from the rest of the node.
	Etcd etcd.Config

	// AuditDir is the directory of the audit log, or empty for none.
	AuditDir string
	Audit    audit.Options
	// LogStalled reports whether the lines of Host.Logger are not being read. It may be nil.
	LogStalled func() bool

	// Bare leaves out the native server and the backup, for users of package etcdtest who attach
	// their own. HTTPListener must be nil.
	Bare bool
}
