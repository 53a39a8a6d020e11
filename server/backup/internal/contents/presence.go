package contents

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"

	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// The inventory continues to list an object that the bucket lost. A restore notices that when it
// reads the object. A dry run reads none, so it looks for the objects of its chains instead. A
// request for each object would take too long, and a listing of the folder grows with the backup's
// age. So it lists narrow prefixes, which takes two or three requests for most keyspaces.

// searchesAtOnce is the number of chains whose objects are looked for concurrently. It is larger
// than FetchesAtOnce, because the answers are small.
const searchesAtOnce = 100

// LookForChains returns the result of lookForObjects for each chain. If a listing fails, all
// chains get that error.
func LookForChains(ctx context.Context, b bucket.Bucket, chains []Chain) []error {
	problems := make([]error, len(chains))
	err := ListConcurrently(ctx, len(chains), searchesAtOnce, func(ctx context.Context, i int) error {
		problems[i] = lookForObjects(ctx, b, chains[i])
		if errors.Is(problems[i], bucket.ErrMissing) {
			return nil
		}
		return problems[i]
	})
	if err != nil {
		return slices.Repeat([]error{err}, len(chains))
	}
	return problems
}

// lookForObjects fails with bucket.ErrMissing if an object of c is not in the bucket.
func lookForObjects(ctx context.Context, b bucket.Bucket, c Chain) error {
	found := map[string]bool{}
	for _, p := range c.PiecesUpTo(Moment{}) {
		if p.Packed != nil {
			continue // The packs have just been listed.
		}

		// The key itself is tried last, because a directory lists nothing for a part of a name.
		key := p.Object.Key
		prefixes := []string{key}
		if p.Kind == records.KindChanges {
			prefixes = []string{prefixAround(c, p), key}
		}
		for i := 0; i < len(prefixes) && !found[key]; i++ {
			if err := listKeys(ctx, b, prefixes[i], found); err != nil {
				return err
			}
		}
		if !found[key] {
			return &ObjectError{key, bucket.ErrMissing}
		}
	}
	return nil
}

// listKeys adds the keys that begin with prefix to found.
func listKeys(ctx context.Context, b bucket.Bucket, prefix string, found map[string]bool) error {
	for o, err := range b.List(ctx, prefix) {
		if err != nil {
			return fmt.Errorf("list %s: %w", prefix, err)
		}
		found[o.Key] = true
	}
	return nil
}

// prefixAround returns a prefix of the key of p, which is one of the chain's changes. Two such
// prefixes cover them all.
func prefixAround(c Chain, p Piece) string {
	first, last := c.Changes[0], c.Changes[len(c.Changes)-1]
	return changesPrefixes(path.Dir(p.Object.Key)+"/", p.From, p.From, last.From-first.From)[0]
}
