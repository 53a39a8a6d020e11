package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"flotilla/catalog/restore"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/internal/sys/fileutil"
)

// meter reports the bytes written to it.
type meter struct {
	p           *progress.Progress
	what        string
	done, total int64
	then        string // what is waited for after the last byte, if anything
}

// Write implements io.Writer.
func (m *meter) Write(b []byte) (int, error) {
	m.done += int64(len(b))
	m.p.Moved(m.what, m.done, m.total)
	if m.done == m.total && m.then != "" {
		m.p.Waits(m.then)
	}
	return len(b), nil
}

// sizeOf returns the size of f, or 0 if that is unknown.
func sizeOf(f *os.File) int64 {
	if info, err := f.Stat(); err == nil {
		return info.Size()
	}
	return 0
}

func (sh *shell) keyspaceImport(ctx context.Context, s *cmdline.Settings) error {
	name, path, quota := readKeyspaceNames(s, 1)[0], s.Args[1], readQuota(s)
	bump := int64(s.Number("bump-revision", 0, restore.MaxBumpRevision))
	yes, prefix := s.On("yes"), readImportPrefix(s)
	readOutput(s, sh)
	if err := s.Err(); err != nil {
		return err
	}
	in, sent := sh.in, &meter{p: sh.progress(), what: "sent", then: "the cluster checks and replicates it"}
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		in, sent.total = f, sizeOf(f)
	}
	return withClient(ctx, sh, s, func(_ context.Context, c connection) error {
		if err := sh.announce(c.base, "Import it?", c.reusedNames(sh, yes, name), yes); err != nil {
			return err
		}
		var made client.Imported
		var err error
		if in := interruptible(c.base, in); prefix != "" {
			made, err = c.importPrefix(name, prefix, in, client.RestoreOptions{Quota: quota, Bump: bump}, sent)
		} else if in := io.TeeReader(in, sent); bump > 0 {
			made, err = c.RestoreKeyspace(c.base, name, in, client.RestoreOptions{Quota: quota, Bump: bump})
		} else { // a node of version 0.2 knows only this
			made, err = c.ImportKeyspace(c.base, name, in, quota)
		}
		sent.p.End()
		if err != nil {
			return err
		}
		defer surviveBrokenPipes()()
		sh.tellNotes(made.Notes)
		return sh.doneAs(c.mode, fmt.Sprintf("keyspace %s is imported at revision %d", name, made.Revision), keyspaceResult{
			Name: name, Group: made.Group, Quota: quota, Revision: made.Revision, File: path, Bytes: sent.done, Notes: made.Notes,
		})
	})
}

func (sh *shell) tellNotes(notes []string) {
	for _, note := range notes {
		fmt.Fprintln(sh.err, "flotilla:", note)
	}
}

// interruptible returns a reader of r that fails when ctx ends, even if r is a pipe that has stalled.
func interruptible(ctx context.Context, r io.Reader) io.Reader {
	from, to := io.Pipe()
	context.AfterFunc(ctx, func() { to.CloseWithError(ctx.Err()) })
	go func() { // may block until the process exits
		// The wrapper hides the WriteTo of a file, which would cut it into small pieces.
		_, err := io.CopyBuffer(to, struct{ io.Reader }{r}, make([]byte, protocol.MaxPieceBytes))
		to.CloseWithError(err)
	}()
	return from
}

func (sh *shell) keyspaceExport(ctx context.Context, s *cmdline.Settings) error {
	name, path, force := readKeyspaceNames(s, 1)[0], s.Args[1], s.On("force")
	stale := s.On("stale")
	if path == "-" && sh.terminal {
		s.Refuse("standard output is a terminal: name a FILE, or use a pipe")
	}
	return withClient(ctx, sh, s, func(_ context.Context, c connection) error {
		got := &meter{p: sh.progress(), what: "received"}
		export := func(w io.Writer) (int64, error) {
			defer got.p.End()
			got.p.Waits("a node writes the file")
			if !stale {
				revision, err := c.ExportKeyspace(c.base, name, io.MultiWriter(w, got))
				if e, ok := errors.AsType[*client.Error](err); ok && e.Class == protocol.ClassUnavailable {
					e.Hint += "; if the keyspace has lost its majority, --stale exports what is left"
				}
				return revision, err
			}
			revision, err := c.ExportRemains(c.base, name, io.MultiWriter(w, got))
			if got.p.End(); err == nil {
				sh.tellNotes([]string{fmt.Sprintf("the file is possibly behind: writes after revision %d may have been acknowledged", revision)})
			}
			return revision, err
		}
		if path == "-" {
			_, err := export(sh.binary())
			return err
		}
		f, err := fileutil.CreatePending(path, force)
		if err != nil {
			return err
		}
		revision, err := export(f)
		if err != nil {
			return errors.Join(err, f.Abort())
		}
		if err := f.Commit(); err != nil {
			return err
		}
		said := fmt.Sprintf("keyspace %s is saved to %s at revision %d, %s", name, path, revision, progress.Size(got.done))
		return sh.doneAs(c.mode, said, keyspaceResult{Name: name, Revision: revision, File: path, Bytes: got.done, Stale: stale})
	})
}
