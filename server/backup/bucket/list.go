package bucket

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/minio/minio-go/v7"

	"flotilla/server/backup/internal/storage"
)

// S3 has no real folders. A listing returns the keys with a given prefix, in order and in pages,
// and the pages of one listing can only be fetched one after the other. That is slow for a
// large backup.
//
// So List begins with a single listing. Once that has returned longListing objects, List switches
// to listing the remaining subfolders separately, listsAtOnce at a time (listRest). That costs a
// request for each subfolder, so it is done only if the subfolders so far had at least
// largeSubfolder objects on average.
//
// A "child" of a folder is one of its subfolders, or an object that lies directly in it.
const (
	longListing    = 2000
	largeSubfolder = 100
	listsAtOnce    = 16
)

// List yields all objects whose keys begin with prefix. Some servers refuse a prefix that does not
// end with a slash, as Amazon's directory buckets do. There it lists the folder around the prefix.
func (b *s3) List(ctx context.Context, prefix string) iter.Seq2[Object, error] {
	folder := prefix[:strings.LastIndexByte(prefix, '/')+1]
	return func(yield func(Object, error) bool) {
		if folder != prefix && !b.wantsSlash.Load() {
			if isRefused := b.listUnlessRefused(ctx, prefix, yield); !isRefused {
				return
			}
			b.wantsSlash.Store(true)
		}
		for o, err := range b.listAll(ctx, folder) {
			if (err != nil || strings.HasPrefix(o.Key, prefix)) && !yield(o, err) {
				return
			}
		}
	}
}

// listUnlessRefused yields what listAll does, unless the server calls the first request invalid.
func (b *s3) listUnlessRefused(ctx context.Context, prefix string, yield func(Object, error) bool) (isRefused bool) {
	isFirst := true
	for o, err := range b.listAll(ctx, prefix) {
		response, _ := errors.AsType[minio.ErrorResponse](err)
		if isFirst && slices.Contains(refusalsOfAPrefix, response.Code) {
			return true
		}
		isFirst = false
		if !yield(o, err) {
			break
		}
	}
	return false
}

// refusalsOfAPrefix are the codes with which a server may refuse the form of a prefix.
var refusalsOfAPrefix = []string{"InvalidRequest", "InvalidArgument", "NotImplemented"}

// listAll yields all objects below folder, including those in its subfolders.
func (b *s3) listAll(ctx context.Context, folder string) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		// seen has the children that have been yielded. The switch to listRest (split) happens only
		// at the start of a new child, so each child in seen is complete.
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

// childOf returns the child of folder that contains key. For the folder "a/", the key "a/b/c" gives
// "a/b/", and the key "a/b" gives "a/b".
func childOf(folder, key string) string {
	if i := strings.IndexByte(strings.TrimPrefix(key, folder), '/'); i >= 0 && strings.HasPrefix(key, folder) {
		return key[:len(folder)+i+1]
	}
	return key
}

// list passes the objects below a folder to visit, until that returns false. Unless it is
// recursive, it passes each subfolder in place of its objects.
func (b *s3) list(ctx context.Context, folder string, recursive bool, visit func(Object) bool) error {
	// first and last are the first and the highest key so far. After a failure, the listing is
	// retried from last, for as long as it makes progress.
	var first, last string
	if after, _ := storage.StartOf(ctx); after != "" {
		last = b.prefix + after
	}
	list := func() error {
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
			// Skip the objects that web consoles and copying tools create to stand for folders. In
			// a listing that is not recursive, such keys are the subfolders, which must be kept.
			if strings.HasSuffix(o.Key, "/") && (recursive || o.Key == b.prefix+folder) {
				continue
			}
			key := strings.TrimPrefix(o.Key, b.prefix)
			// Report the object's storage class and time to a caller that has asked for them
			// in ctx.
			storage.Listed(ctx, key, storage.Class(o.StorageClass), o.LastModified)
			if !visit(Object{key, o.Size}) {
				return nil
			}
		}
		return ctx.Err() // The client ends a canceled listing without an error.
	}
	start := last
	err := b.doWhileAdvancing(ctx, &last, list)
	// Some servers, such as Amazon's directory buckets, cannot begin a listing after a key.
	status := minio.ToErrorResponse(err).StatusCode
	if start != "" && first == "" && (status == http.StatusBadRequest || status == http.StatusNotImplemented) {
		last = ""
		return b.doWhileAdvancing(ctx, &last, list)
	}
	return err
}

// childListing holds all objects of one child of a folder.
type childListing struct {
	objects []Object
	err     error
}

// beginListing returns a channel that delivers the objects of child. A subfolder is listed in a
// goroutine of running. A child that is itself an object needs no request.
func (b *s3) beginListing(ctx context.Context, running *sync.WaitGroup, child Object) <-chan childListing {
	result := make(chan childListing, 1)
	if !strings.HasSuffix(child.Key, "/") {
		result <- childListing{objects: []Object{child}}
		return result
	}
	running.Go(func() {
		var l childListing
		l.err = b.list(ctx, child.Key, true, func(o Object) bool {
			l.objects = append(l.objects, o)
			return true
		})
		result <- l
	})
	return result
}

// listRest passes the objects below a folder to visit, except for those of the children in seen. It
// keeps their order, but fetches the next listsAtOnce subfolders concurrently.
func (b *s3) listRest(ctx context.Context, folder string, seen map[string]bool, visit func(Object) bool) error {
	var children []Object
	err := b.list(ctx, folder, false, func(o Object) bool {
		// A server that does not support listings without recursion returns the objects in place of
		// their subfolder.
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

	// ahead[i] delivers the listing of children[i], for the listings that have been started.
	ahead := make([]<-chan childListing, 0, len(children))
	for i := range children {
		for len(ahead) < min(i+listsAtOnce, len(children)) {
			next := children[len(ahead)]
			ahead = append(ahead, b.beginListing(ctx, &running, next))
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
