package mvcc

import (
	"cmp"
	"os"

	"flotilla/mvcc/internal/tree"
)

// scratchIndex holds the index of a file that is being restored, once the index has outgrown the
// memory. The file's records are the changes of keys, in the order of their revisions. The index is
// all its other tables, such as the one that leads from a key to its records.
//
// The restore gathers index entries in memory, in a layer, and merges each full layer into a tree
// on disk. Records come by revision, so their keys may come in any order, and one merge may rewrite
// the whole tree. A tree's file is only appended to, so the old tree stays in it as garbage. In the
// keyspace's new file that garbage would grow with the square of the size, and a keyspace could not
// be rebuilt on the disk that has held it.
//
// So the index is built in temporary files, which are unlinked as soon as they are open. Each is
// freed when the next is complete, and the finished index is copied to the new file once.
type scratchIndex struct {
	store *Store
	path  string
	// version is the tree in the current temporary file. Its File is nil before the first layer.
	version   tree.Version
	scattered bool // a merge has left much garbage, so each further layer makes a new file
}

// add merges a layer into the index. It does so in place until the garbage exceeds a quarter of the
// live data. From then on it copies index and layer into a fresh temporary file each time.
func (x *scratchIndex) add(layer tree.Layer) (err error) {
	old := x.version
	x.scattered = x.scattered || old.Garbage() > old.Live/4
	if old.File != nil && !x.scattered {
		x.version, err = x.store.merge(old, layer.Changes(), layer.Bytes)
		return cmp.Or(err, old.File.Sync())
	}

	// Begin a new file, and unlink it immediately, so that not even a crash leaves it behind.
	next, err := x.store.pool.Create(x.path)
	if err != nil {
		return err
	}

	err = os.Remove(x.path)
	if err == nil {
		next, err = x.copyTo(next, layer)
	}
	x.close()
	x.version = next
	return err
}

// copyTo merges the index, with layer on top of it, into another file.
func (x *scratchIndex) copyTo(to tree.Version, layer tree.Layer) (_ tree.Version, err error) {
	if x.version.File == nil {
		return x.store.merge(to, layer.Changes(), layer.Bytes)
	}
	var batch tree.Batch
	write := func() bool {
		to, err = x.store.merge(to, batch.Entries, batch.Bytes())
		if err == nil {
			err = to.File.Sync() // much unwritten data would delay the syncs of the log
		}
		batch.Reset()
		return err == nil
	}
	// Scan all keys, which are below 0xff. Once makes the scan bypass the cache.
	from := tree.Reader{Map: tree.Map{Recent: layer, Stored: x.version}, Once: true}
	from.Scan(nil, []byte{0xff}, func(key, value []byte) bool {
		batch.Add(key, value)
		// Go on while the batch has room, or if it was written successfully.
		return batch.Bytes() < max(x.store.options.FlushBytes, recordsStep) || write()
	})
	if err == nil {
		write()
	}
	return to, cmp.Or(from.Err, err)
}

func (x *scratchIndex) close() {
	x.version.File.Retire()
	x.version.File.Release()
	x.version = tree.Version{}
}
