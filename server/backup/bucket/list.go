package bucket

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"strings"
	"sync"

	"github.com/minio/minio-go/v7"

	"flotilla/server/backup/internal/storage"
)

// The pages of one listing can only be fetched one after the other. So once a listing has passed
// longListing objects, it goes on with listsAtOnce of its subfolders side by side. That costs a
// request for each subfolder, and so is done only if they have largeSubfolder objects on average.
const (
	longListing    = 2000
	largeSubfolder = 100
	listsAtOnce    = 16
)

func (b *s3) List(ctx context.Context, folder string) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		// seen has the subfolders and the objects directly in the folder that were yielded.
		seen := map[string]bool{}
		count, split := 0, false
		err := b.list(ctx, folder, true, func(o Object) bool {
			child := childOf(folder, o.Key)
			split = !seen[child] && count >= max(longListing, largeSubfolder*len(seen))
			if split {
				return false
			}
			seen[child] = true
			count++
			return yield(o, nil)
		})
		if split {
			err = b.listRest(ctx, folder, seen, func(o Object) bool { return yield(o, nil) })
		}
		if err != nil {
			yield(Object{}, explain(err))
		}
	}
}

// childOf returns the subfolder of folder that has a key, or the key itself if there is none.
func childOf(folder, key string) string {
	if i := strings.IndexByte(strings.TrimPrefix(key, folder), '/'); i >= 0 && strings.HasPrefix(key, folder) {
		return key[:len(folder)+i+1]
	}
	return key
}

// list passes the objects below a folder to visit, until that returns false. Unless it is
// recursive, it passes each subfolder in place of its objects.
func (b *s3) list(ctx context.Context, folder string, recursive bool, visit func(Object) bool) error {
	var first, last string
	return b.doWhileAdvancing(ctx, &last, func() error {
		for o := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{
			Prefix:     b.prefix + folder,
			Recursive:  recursive,
			StartAfter: last,
			FetchOwner: new(false),
		}) {
			if o.Err != nil {
				return o.Err
			} else if o.Key == first { // Such a listing would never end.
				return errors.New("the endpoint repeats the first page of a listing")
			}
			first, last = cmp.Or(first, o.Key), max(last, o.Key)
			// Consoles and copying tools create such objects for folders.
			if strings.HasSuffix(o.Key, "/") && (recursive || o.Key == b.prefix+folder) {
				continue
			}
			key := strings.TrimPrefix(o.Key, b.prefix)
			storage.Listed(ctx, key, storage.Class(o.StorageClass), o.LastModified)
			if !visit(Object{key, o.Size}) {
				return nil
			}
		}
		return ctx.Err() // The client ends a canceled listing without an error.
	})
}

// listRest passes the objects below a folder to visit, except for the children in seen. It lists
// the subfolders ahead of their turn.
func (b *s3) listRest(ctx context.Context, folder string, seen map[string]bool, visit func(Object) bool) error {
	var children []Object
	err := b.list(ctx, folder, false, func(o Object) bool {
		// A server that ignores the delimiter names the objects in place of their subfolder.
		o.Key = childOf(folder, o.Key)
		if !seen[o.Key] {
			seen[o.Key] = true
			children = append(children, o)
		}
		return true
	})
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()

	type listing struct {
		objects []Object
		err     error
	}
	ahead := make([]chan listing, len(children))
	begun := 0
	for i := range children {
		for ; begun < min(i+listsAtOnce, len(children)); begun++ {
			child, result := children[begun], make(chan listing, 1)
			ahead[begun] = result
			if !strings.HasSuffix(child.Key, "/") {
				result <- listing{objects: []Object{child}}
				continue
			}
			running.Go(func() {
				var l listing
				l.err = b.list(ctx, child.Key, true, func(o Object) bool {
					l.objects = append(l.objects, o)
					return true
				})
				result <- l
			})
		}

		l := <-ahead[i]
		if l.err != nil {
			return l.err
		}
		for _, o := range l.objects {
			if !visit(o) {
				return nil
			}
		}
	}
	return nil
}
