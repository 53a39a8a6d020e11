package exit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"syscall"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/internal/host/restore"
	"flotilla/internal/sys/fileutil"
	"flotilla/quictransport/pki"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// The exit codes that scripts depend on (docs/reference/interfaces.md). The codes up to 8 equal the
// error classes of the client protocol. The others exist only in this program. Unknown means that a
// write may or may not have taken effect, and Removed that the node was removed from its cluster.
const (
	OK           = 0
	Internal     = int(protocol.ClassInternal)
	Usage        = int(protocol.ClassUsage)
	Unavailable  = int(protocol.ClassUnavailable) // also a timeout, if nothing was written
	Precondition = int(protocol.ClassPrecondition)
	Unhealthy    = int(protocol.ClassUnhealthy)
	Auth         = int(protocol.ClassAuth)
	Unknown      = int(protocol.ClassOutcomeUnknown)
	Refused      = int(protocol.ClassFenced)
	Corrupt      = 9
	Removed      = 10
	Interrupted  = 130
)

// ClassName returns the JSON name of an exit code's class.
func ClassName(code int) string {
	own := map[int]string{Corrupt: "corrupt", Removed: "removed", Interrupted: "interrupted"}
	return cmp.Or(own[code], protocol.Class(code).String())
}

// Error is an error together with the exit code that it causes, and a hint that tells the operator
// what to do next.
type Error struct {
	Code int
	// Name identifies the specific error for scripts, and stays the same across releases. If it is
	// empty, ClassName(Code) is used.
	Name string
	Err  error
	Hint string
}

// Error returns the text of the cause, without the hint.
func (e *Error) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// New returns an Error without a Name.
func New(code int, err error, hint string) *Error {
	return &Error{Code: code, Err: err, Hint: hint}
}

// Named returns an Error with a Name.
func Named(code int, name string, err error, hint string) *Error {
	return &Error{Code: code, Name: name, Err: err, Hint: hint}
}

// HasCause reports whether err has a cause of type E.
func HasCause[E error](err error) bool { return errors.As(err, new(E)) }

// Classify returns the Error for any err, with a suitable exit code and hint. The first case that
// matches wins, so the specific causes come before the general ones.
func Classify(err error) *Error {
	var (
		known     *Error
		usage     *cmdline.UsageError
		cert      *pki.Error
		clientErr *client.Error
	)
	switch {
	case errors.As(err, &known):
		return known
	case errors.As(err, &usage):
		return New(Usage, usage.Err, usage.Hint)
	case errors.As(err, &cert):
		return classifyCertificateError(err, cert)
	case errors.As(err, &clientErr):
		return classifyClientError(err, clientErr)
	}
	if e := classifyNodeError(err); e != nil {
		return e
	}
	return classifyGeneralError(err)
}

// classifyNodeError converts the errors with which a node refuses to start, or stops. It returns
// nil for any other error.
func classifyNodeError(err error) *Error {
	switch {
	case HasCause[*flotilla.ContradictionError](err):
		return Named(Usage, "contradiction", err, "an initialized data directory already has these settings: "+
			"remove such flags from the command and from the configuration file")
	case errors.Is(err, flotilla.ErrNotBorn):
		// The data directory is empty, and the flags neither bootstrap nor join a cluster.
		return New(Usage, err, "a first start needs --node-id N with --bootstrap, or --initial-cluster 1=h:p,2=h:p,3=h:p, or --join h:p; after a lost disk, use --join; to try it out: flotilla dev")
	case HasCause[*flotilla.ConfigError](err):
		return New(Usage, err, "see: flotilla serve --help; to try it out: flotilla dev")
	case HasCause[*flotilla.UnsafeError](err):
		return Named(Refused, "unsafe", err, "")
	case errors.Is(err, flotilla.ErrUnfinished):
		return Named(Refused, "unfinished", err, "run the same 'flotilla cluster restore' again, then start the node")
	case errors.Is(err, catalog.ErrInUse), errors.Is(err, logstore.ErrInUse):
		return Named(Unavailable, "in_use", err, "stop the process that holds it, or choose another --data")
	case errors.Is(err, catalog.ErrNewerFormat):
		return Named(Refused, "newer_format", err, "start it with the flotilla version that wrote it, or a newer one")
	case HasCause[*logstore.FormatError](err):
		return Named(Refused, "format", err, "start it with the flotilla version that wrote it, or a newer one")
	case errors.Is(err, flotilla.ErrRemoved):
		return New(Removed, err, "a removed node cannot rejoin: give the machine a new node id, and another --data or --start-empty ID:LABEL, which keeps the old data")
	case (errors.Is(err, wire.ErrFenced) || errors.Is(err, catalog.ErrFenced)) && !fileutil.IsDiskFull(err):
		// After a failed commit, the log or the catalog is fenced: it takes no more writes. If a
		// full disk was the cause, classifyGeneralError reports "no_space" instead.
		return Named(Unhealthy, "fenced_log", err, "the disk failed a commit: check it, then start the node again")
	case HasCause[*logstore.CorruptionError](err) && errors.Is(err, context.DeadlineExceeded):
		// This node's log is damaged, and it has timed out while it waited for the other nodes.
		return New(Corrupt, err, "start the other nodes, then this one again; if they have no quorum without it, see: flotilla explain lost quorum")
	case HasCause[*logstore.CorruptionError](err), HasCause[*catalog.CorruptionError](err):
		return New(Corrupt, err, "check the files with: flotilla offline verify --data DIR")
	}
	return nil
}

// classifyGeneralError converts the errors that any command can get: refusals by the cluster, ended
// contexts, and errors of the operating system. Anything else counts as a bug.
func classifyGeneralError(err error) *Error {
	var remote *flotilla.Error
	switch {
	case errors.As(err, &remote):
		p := protocol.ProblemOf(remote)
		return Named(p.Class.ExitCode(), p.Code, err, p.Hint)
	case errors.Is(err, context.Canceled):
		return New(Interrupted, err, "")
	case errors.Is(err, context.DeadlineExceeded):
		return Named(Unavailable, "timeout", err, "raise --timeout, or look at: flotilla status")
	case errors.Is(err, wire.ErrNoSpace), fileutil.IsDiskFull(err):
		return Named(Unhealthy, "no_space", err, "free space on that disk or raise the quota, then start it again")
	case errors.Is(err, syscall.EADDRINUSE):
		return Named(Unavailable, "port_busy", err, "another process listens there: stop it, or choose another port")
	case HasCause[*net.OpError](err):
		return Named(Unavailable, "network", err, "check the address")
	case HasCause[*fs.PathError](err):
		return Named(Unavailable, "file", err, "check the path, its owner and its permissions")
	}
	return New(Internal, err, "this looks like a bug in flotilla: please report it with the command line")
}

// classifyClientError converts a client error, with hints for the command line.
func classifyClientError(err error, e *client.Error) *Error {
	hint := e.Hint
	switch {
	case errors.Is(e, client.ErrBadFile):
		return Named(Corrupt, e.Code, err, hint)
	case errors.Is(e, client.ErrNotFound) && hint == "":
		hint = "list the keys: flotilla kv scan PREFIX ('' for all keys)"
	case lacksCatalogQuorum(e):
		hint += "; the node that answered may be the one that is cut off, so ask the others too; " +
			"if most nodes are gone for good, use flotilla cluster recover"
	case e.Code == "timeout" && e.Class == protocol.ClassUnavailable:
		hint = "are --endpoints UDP addresses (--listen, not --http) of running nodes? more time: --timeout"
	}
	return Named(e.ExitCode(), e.Code, err, hint)
}

// lacksCatalogQuorum reports whether e says that a cluster which has run has no leader of group 0.
// A node that waits for its cluster's first start gives the same code, but does not even let a
// client dial, and a recovery cannot help it.
func lacksCatalogQuorum(e *client.Error) bool {
	cause, _ := errors.AsType[*wire.Error](e.Err)
	return cause != nil && cause.Code == wire.CodeNoLeader && cause.Group == wire.MetadataGroup && e.Op != "dial"
}

// certificateHints has hints that name this program's flags. They replace the hints of package pki
// for these faults.
var certificateHints = map[pki.Fault]string{
	pki.FaultMissing:      "create it with `flotilla cert` and copy it here, or point --tls-dir at the right directory",
	pki.FaultWrongCluster: "check --cluster, or issue a certificate for this cluster",
	pki.FaultWrongNode:    "check --node-id, or issue a certificate with `flotilla cert node --node-id`",
}

// classifyCertificateError converts the certificate error e, which err wraps, and moves its advice
// from the text into the hint. If --tls-dir was set by the environment or a file, the text says so,
// because that setting may have been meant for another command.
func classifyCertificateError(err error, e *pki.Error) *Error {
	// The text of a pki.Error includes the advice only if the error has a path. So format a copy
	// without the path, and put the path in front.
	bare := *e
	bare.Path = ""
	var text error = &bare
	var run *cmdline.RunError
	if e.Path != "" {
		text = fmt.Errorf("%s: %w", e.Path, &bare)
	}
	// If an expired or not yet valid certificate has no path, it is the peer's. --tls-dir is then
	// not at fault. Otherwise, find out from the command's settings where --tls-dir came from.
	aboutPeer := e.Path == "" && (e.Fault == pki.FaultExpired || e.Fault == pki.FaultNotYetValid)
	if !aboutPeer && errors.As(err, &run) && run.Settings.FromEnvOrFile("tls-dir") {
		text = fmt.Errorf("%w; %s says this directory", text, run.Settings.Find("tls-dir").Where)
	}
	return Named(Auth, "certificate", text, cmp.Or(certificateHints[e.Fault], e.Next()))
}

// OrInterrupted returns err. If err is not nil and ctx has ended, which a signal causes, it returns
// an Error with the code Interrupted instead. It leaves such an Error as it is.
func OrInterrupted(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil && Classify(err).Code != Interrupted {
		if err == ctx.Err() {
			return New(Interrupted, errors.New("interrupted"), "")
		}
		return New(Interrupted, fmt.Errorf("interrupted: %w", err), InterruptedHint(err))
	}
	return err
}

// InterruptedHint returns the hint for a command that a signal has ended with err. It returns ""
// unless err leaves the outcome of a write unknown.
func InterruptedHint(err error) string {
	if e := Classify(err); e.Code == Unknown {
		return "a write was under way: " + e.Hint
	}
	return ""
}

// ClassifyFileError is like Classify for the errors of reading or writing a backup file. It returns
// other errors unchanged.
func ClassifyFileError(err error) error {
	switch {
	case HasCause[*client.Error](err):
		return err // The error is the cluster's, not the file's.
	case HasCause[*flotilla.ConfigError](err):
		return New(Usage, err, "")
	case HasCause[*flotilla.NotEmptyError](err):
		return Named(Refused, "not_empty", err, "the directory was not changed: choose another --data, or move it away")
	case errors.Is(err, restore.ErrInUse):
		return Named(Unavailable, "in_use", err, "wait for it, or choose another --data")
	case errors.Is(err, snapshotstream.ErrCorrupt):
		return New(Corrupt, err, "nothing was restored from it: use another copy of the file, or save again")
	case HasCause[*snapshotstream.VersionError](err):
		return Named(Refused, "format", err, "use the flotilla version that wrote it, or a newer one")
	case errors.Is(err, fs.ErrExist):
		return Named(Precondition, "exists", err, "choose another name; if it is a file, --force replaces it")
	}
	return err
}
