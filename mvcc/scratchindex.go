package mvcc

import (
	"cmp"
	"os"

	"flotilla/mvcc/internal/tree"
)

// scratchIndex holds the index of a keyspace's file while that file is being restored, if the index
// is too large for memory. The file has records, which are the changes of keys in the order of
// their revisions. Its index is all its other tables, such as the one that leads from a key to its
// records.
//
// The restore gathers index entries in memory, in a tree.Layer, and merges each full layer into a
// tree on disk. Records arrive by revision, so their keys may come in any order, and one merge may
// rewrite the whole tree. A tree's file is only appended to, so the old tree stays in it as
// garbage. If the index were built in the keyspace's new file, that garbage would grow with the
// square of the keyspace's size. The restore could then need far more disk space than the keyspace
// ever had.
//
// So the index is built in temporary files, which are unlinked as soon as they are open. When one
// has too much garbage, the index is copied to the next, and the old one is freed. The finished
// index is copied to the keyspace's new file once.
type scratchIndex struct {
	store *Store
	// path is the name under which each temporary file is created.
	path string
	// version is the tree in the current temporary file. Its File is nil before the first layer.
	version tree.Version
	// scattered is set once the merges have left much garbage, as they do if the keys come in no
	// order. Each further layer then gets a new file.
	scattered bool
}

// add merges a layer into the index. It appends to the current temporary file until the garbage
// there exceeds a quarter of the bytes in use (Live). From then on, each call copies the index and
// the layer into a new temporary file.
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

// copyTo merges the index, with layer on top of it, into the tree "to" of another file, and returns
// the new version of that tree. It copies in batches, to bound the memory.
func (x *scratchIndex) copyTo(to tree.Version, layer tree.Layer) (_ tree.Version, err error) {
	// There is no index on disk yet, so only the layer has to be written.
	if x.version.File == nil {
		return x.store.merge(to, layer.Changes(), layer.Bytes)
	}
	var batch tree.Batch
	write := func() bool {
		to, err = x.store.merge(to, batch.Entries, batch.Bytes())
		if err == nil {
			err = to.File.Sync() // unsynced data would pile up, and delay the syncs of the Raft log
		}
		batch.Reset()
		return err == nil
	}
	// Scan all keys. Each begins with the byte of its table, which is below 0xff. Once makes the
	// scan bypass the cache.
	from := tree.Reader{Recent: layer, Stored: x.version, Once: true}
	from.Scan(nil, []byte{0xff}, func(key, value []byte) bool {
		batch.Add(key, value)
		// Write the batch once it is full, and stop the scan if that fails. A batch is as large as
		// an ordinary flush of the store, but at least recordsStep bytes.
		return batch.Bytes() < max(x.store.options.FlushBytes, recordsStep) || write()
	})
	if err == nil {
		write()
	}
	return to, cmp.Or(from.Err, err)
}

// close closes the current temporary file, if there is one, and so frees its disk space.
func (x *scratchIndex) close() {
	// Retire marks the file as not needed any more, and it is closed when Release has ended the
	// last hold on it.
	x.version.File.Retire()
	x.version.File.Release()
	x.version = tree.Version{}
}
