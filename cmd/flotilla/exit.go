package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"regexp"
	"strings"
	"syscall"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/internal/sys/fileutil"
	"flotilla/quictransport/pki"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
)

// The exit codes that scripts depend on (docs/reference/interfaces.md). Up to 8 they are the classes of the protocol.
const (
	exitOK           = 0
	exitInternal     = int(protocol.ClassInternal)
	exitUsage        = int(protocol.ClassUsage)
	exitUnavailable  = int(protocol.ClassUnavailable) // or timed out; nothing was written
	exitPrecondition = int(protocol.ClassPrecondition)
	exitUnhealthy    = int(protocol.ClassUnhealthy)
	exitAuth         = int(protocol.ClassAuth)
	exitUnknown      = int(protocol.ClassOutcomeUnknown)
	exitRefused      = int(protocol.ClassFenced)
	exitCorrupt      = 9
	exitRemoved      = 10
	exitInterrupted  = 130
)

// className returns the JSON name of an exit code's class.
func className(code int) string {
	own := map[int]string{exitCorrupt: "corrupt", exitRemoved: "removed", exitInterrupted: "interrupted"}
	return cmp.Or(own[code], protocol.Class(code).String())
}

// exitError is an error that knows the process's exit code and the operator's next step.
type exitError struct {
	code int
	// name is the stable name of the specific error. If it is empty, the class's name is used.
	name string
	err  error
	hint string
}

// Error returns the cause's text; the hint is printed apart.
func (e *exitError) Error() string { return e.err.Error() }

// Unwrap returns the cause.
func (e *exitError) Unwrap() error { return e.err }

// fail makes an exitError.
func fail(code int, err error, hint string) *exitError {
	return &exitError{code: code, err: err, hint: hint}
}

// print writes e for people, or as one JSON object for scripts.
func (e *exitError) print(w io.Writer, asJSON bool) {
	if asJSON {
		_ = printJSON(w, struct {
			Code    string `json:"code"`
			Class   string `json:"class"`
			Message string `json:"message"`
			Hint    string `json:"hint"`
		}{cmp.Or(e.name, className(e.code)), className(e.code), e.Error(), e.hint})
		return
	}
	fmt.Fprintf(w, "flotilla: %s\n", strings.ReplaceAll(e.Error(), "\n", "\n  "))
	if e.hint != "" {
		fmt.Fprintf(w, "  -> %s\n", e.hint)
	}
}

// is reports whether err has a cause of type E.
func is[E error](err error) bool { return errors.As(err, new(E)) }

// classify gives any error its exit code and its next step.
func classify(err error) *exitError {
	var (
		known  *exitError
		usage  *cmdline.UsageError
		cert   *pki.Error
		asked  *client.Error
		remote *flotilla.Error
	)
	switch {
	case errors.As(err, &known):
		return known
	case errors.As(err, &usage):
		return fail(exitUsage, usage.Err, usage.Hint)
	case errors.As(err, &cert):
		return certificateFault(err, cert)
	case errors.As(err, &asked):
		return askedFault(err, asked)
	case is[*flotilla.ContradictionError](err):
		return &exitError{exitUsage, "contradiction", err, "a data directory that has an identity restarts from it: leave such flags away"}
	case errors.Is(err, flotilla.ErrNotBorn):
		return fail(exitUsage, err, "a first start needs --node-id N with --bootstrap, or --initial-cluster 1=h:p,2=h:p,3=h:p, or --join h:p; after a lost disk, use --join; to try it out: flotilla dev")
	case is[*flotilla.ConfigError](err):
		return fail(exitUsage, err, "see: flotilla serve --help; to try it out: flotilla dev")
	case is[*flotilla.UnsafeError](err):
		return &exitError{exitRefused, "unsafe", err, ""}
	case errors.Is(err, flotilla.ErrUnfinished):
		return &exitError{exitRefused, "unfinished", err, "run the same 'flotilla snapshot restore' again, then start the node"}
	case errors.Is(err, catalog.ErrInUse), errors.Is(err, logstore.ErrInUse):
		return &exitError{exitUnavailable, "in_use", err, "stop the process that holds it, or choose another --data"}
	case errors.Is(err, catalog.ErrNewerFormat):
		return &exitError{exitRefused, "newer_format", err, "start it with the flotilla version that wrote it, or a newer one"}
	case is[*logstore.FormatError](err):
		return &exitError{exitRefused, "format", err, "start it with the flotilla version that wrote it, or a newer one"}
	case errors.Is(err, flotilla.ErrRemoved):
		return fail(exitRemoved, err, "a removed node does not come back: give the machine a new node id and an empty directory")
	case (errors.Is(err, wire.ErrFenced) || errors.Is(err, catalog.ErrFenced)) && !fileutil.IsDiskFull(err):
		return &exitError{exitUnhealthy, "fenced_log", err, "the disk failed a commit: check it, then start the node again"}
	case is[*logstore.CorruptionError](err) && errors.Is(err, context.DeadlineExceeded):
		return fail(exitCorrupt, err, "start the other nodes, then this one again; if they make no majority without it, see: flotilla explain lost quorum")
	case is[*logstore.CorruptionError](err), is[*catalog.CorruptionError](err):
		return fail(exitCorrupt, err, "look closer with: flotilla offline verify --data DIR")
	case errors.As(err, &remote):
		p := protocol.ProblemOf(remote)
		return &exitError{p.Class.ExitCode(), p.Code, err, p.Hint}
	case errors.Is(err, context.Canceled):
		return fail(exitInterrupted, err, "")
	case errors.Is(err, context.DeadlineExceeded):
		return &exitError{exitUnavailable, "timeout", err, "raise --timeout, or look at: flotilla status"}
	case errors.Is(err, wire.ErrNoSpace), fileutil.IsDiskFull(err):
		return &exitError{exitUnhealthy, "no_space", err, "make room on that disk or raise the quota, then start it again"}
	case errors.Is(err, syscall.EADDRINUSE):
		return &exitError{exitUnavailable, "port_busy", err, "another process listens there: stop it, or choose another port"}
	case is[*net.OpError](err):
		return &exitError{exitUnavailable, "network", err, "check the address"}
	case is[*fs.PathError](err):
		return &exitError{exitUnavailable, "file", err, "check the path, its owner and its permissions"}
	}
	return fail(exitInternal, err, "this looks like a fault of flotilla: please report it with the command line")
}

// askedFault converts a client error, with hints for the command line.
func askedFault(err error, e *client.Error) *exitError {
	hint := e.Hint
	cause, _ := errors.AsType[*wire.Error](e.Err)
	switch {
	case errors.Is(e, client.ErrBadFile):
		return &exitError{exitCorrupt, e.Code, err, hint}
	case errors.Is(e, client.ErrNotFound) && hint == "":
		hint = "see what there is: flotilla kv scan PREFIX ('' for all keys)"
	case cause != nil && cause.Code == wire.CodeNoLeader && cause.Group == wire.MetadataGroup:
		hint += "; if most voters of group 0 are gone for good, use flotilla cluster recover"
	case e.Code == "timeout" && e.Class == protocol.ClassUnavailable:
		hint = "are --endpoints UDP addresses (--listen, not --http) of running nodes? more time: --timeout"
	}
	return &exitError{e.ExitCode(), e.Code, err, hint}
}

// refusalPrefix is what package wire puts before the reason of a refusal. The exit code and the JSON form say the same.
var refusalPrefix = regexp.MustCompile(`group \d+: (?:` + fmt.Sprintf("%v|%v|%v", wire.CodeConflict, wire.CodeBadRequest, wire.CodeUnsafe) + `): `)

// prefixedCommands are those of versions 0.1 and 0.2 that ask a cluster. Scripts may match their messages, so these keep refusalPrefix.
var prefixedCommands = regexp.MustCompile(`^(serve|dev|status|health|bench|(kv|group|snapshot|offline) .*|` +
	`member (list|add|drain|remove|replace-address|token)|keyspace (create|list|delete|import|export|quota))$`)

// plainly returns e without refusalPrefix, unless the command that has failed with err keeps that.
func (e *exitError) plainly(err error) *exitError {
	if run, ok := errors.AsType[*cmdline.RunError](err); !ok || prefixedCommands.MatchString(run.Settings.Command) {
		return e
	}
	return &exitError{e.code, e.name, errors.New(refusalPrefix.ReplaceAllString(e.Error(), "")), e.hint}
}

// certificateFlags replaces some hints of package pki by ones that name flags.
var certificateFlags = map[pki.Fault]string{
	pki.FaultMissing:      "create it with `flotilla cert` and copy it here, or point --tls-dir at the right directory",
	pki.FaultWrongCluster: "check --cluster, or issue a certificate for this cluster",
	pki.FaultWrongNode:    "check --node-id, or issue a certificate with `flotilla cert node --node-id`",
}

// certificateFault converts a certificate error and moves its advice into the hint. If the directory came from the environment
// or a file, the text says so: the setting may have been meant for another command.
func certificateFault(err error, e *pki.Error) *exitError {
	bare := *e
	bare.Path = "" // without it, the text leaves the next step out
	text, run := error(&bare), (*cmdline.RunError)(nil)
	if e.Path != "" {
		text = fmt.Errorf("%s: %w", e.Path, &bare)
	}
	theirs := e.Path == "" && (e.Fault == pki.FaultExpired || e.Fault == pki.FaultNotYetValid)
	if !theirs && errors.As(err, &run) && run.Settings.Elsewhere("tls-dir") {
		text = fmt.Errorf("%w; %s says this directory", text, run.Settings.Find("tls-dir").Where)
	}
	return &exitError{exitAuth, "certificate", text, cmp.Or(certificateFlags[e.Fault], e.Next())}
}
