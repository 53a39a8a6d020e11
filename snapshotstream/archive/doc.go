// Package archive reads and writes the backup of a cluster: one file with a manifest and one
// snapshot of each group. States are opaque bytes, except that of group 0, whose catalog lists
// the groups.
//
// An archive of any size needs memory for one chunk and one catalog. Any changed, missing or added
// bit gives a *snapshotstream.CorruptError before Reader.Next returns io.EOF. A file that has its
// final name is complete and durable. Groups are saved one after another: each is consistent at its
// own index, not at a common instant.
//
//	f, err := archive.Create(path, archive.Manifest{...}, archive.Fresh)
//	for id, more := f.Next(); more && err == nil; id, more = f.Next() {
//		_, err = f.Add(streamOf(id)) // a snapshot as snapshotstream writes it
//	}
//	err = f.Commit() // or Abort
//
//	r, err := archive.NewReader(file)
//	// Next returns the data groups, and io.EOF once the whole archive has been checked.
//	for g, err := r.Next(); err == nil; g, err = r.Next() {
//		_, err := io.Copy(machine, g)
//	}
package archive
