package keyspace

import (
	"errors"
	"io"
	"os"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/mvcc/etcdfile"
	"flotilla/server/keyspaces"
	"flotilla/server/limitadvice"
)

// readImportPrefix returns the value of --prefix, or "" if the flag is not given. It refuses a
// value that is inherited from the environment, and so was not chosen for this import.
func readImportPrefix(s *cmdline.Settings) string {
	x := s.Find("prefix")
	if s.Inherited(x) {
		s.Invalid(x, "--prefix leaves keys out, so it is taken only from the command line")
		return ""
	}
	return x.Value
}

// importPrefix imports the keys with one prefix into the keyspace name. They come from the snapshot
// of an etcd that several tenants share. sent shows the progress of the upload.
//
// It filters the snapshot on this machine, so that the keys of other tenants never reach the
// cluster. The result is written to a temporary file first, and uploaded afterwards. Filtering
// during the upload could leave long pauses, and a node gives up an import that stalls.
func importPrefix(
	c connect.Connection,
	name, prefix string,
	snapshot io.Reader,
	o client.RestoreOptions,
	sent *shell.ProgressWriter,
) (imported client.Imported, _ error) {
	filtered, err := os.CreateTemp("", "flotilla-import-")
	if err != nil {
		return imported, err
	}
	defer os.Remove(filtered.Name())
	defer filtered.Close()

	sent.Progress.Waiting("the keys of the prefix are read")
	read, err := etcdfile.PrefixToState(c.BaseCtx, filtered, snapshot, os.TempDir(), o.Quota, []byte(prefix))
	// A bad snapshot, or one above the quota, is a mistake of the user.
	if errors.As(err, new(etcdfile.Fault)) || errors.As(err, new(*etcdfile.QuotaError)) {
		// Usagef takes the hint, and returns a function that formats the error.
		return imported, cmdline.Usagef("nothing was imported")("%v", err)
	} else if err != nil {
		return imported, err
	}

	// o.State tells the cluster that the upload is in flotilla's own format, which PrefixToState
	// has written, and not in etcd's.
	sent.Total, o.State = shell.SizeOf(filtered), true
	imported, err = c.RestoreKeyspace(
		c.BaseCtx, name, io.TeeReader(io.NewSectionReader(filtered, 0, sent.Total), sent), o,
	)
	// read.Largest describes the largest data in the snapshot. Warn if that exceeds the nodes'
	// default limits on requests. This is checked here, because no node sees the original file.
	standard := keyspaces.DefaultRequestLimits()
	limits := limitadvice.Limits{Bytes: standard.Bytes, TxnOps: standard.TxnOps, Keyspace: name}
	for _, excess := range limits.Excess(read.Largest) {
		read.Notes = append(read.Notes, "unless the limits are raised already: "+excess)
	}
	imported.Notes = append(read.Notes, imported.Notes...)
	return imported, err
}
