package aside

import (
	"context"
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/internal/admin/ops"
	"flotilla/internal/sys/fileutil"
)

// find returns the item that the argument PATH names. With mayGuess, it accepts a path that only
// ends like that of an item. A command that destroys must not guess, because such a path may be
// from the log of another node.
func (t target) find(ctx context.Context, typed string, mayGuess bool) (ops.Aside, error) {
	items, err := t.items(ctx)
	item, isCertain := t.match(items, typed)
	if isCertain || (item.Path != "" && mayGuess) {
		return item, nil
	}
	if err != nil {
		return ops.Aside{}, err
	}

	hint := "see: flotilla aside list"
	if item.Path != "" {
		hint = fmt.Sprintf("if you mean %s of %s, give the path as %[1]s", item.Path, t.name())
	}
	missing := fmt.Errorf("%s has nothing set aside as %.100q", t.name(), typed)
	return ops.Aside{}, exit.Named(exit.Precondition, "not_set_aside", missing, hint)
}

// match returns the item that a path names, or the zero value. The path is relative to the data
// directory, as in a list, or begins with that directory, as in the node's log. A running node does
// not tell its directory, so the second form is not certain there.
func (t target) match(items []ops.Aside, typed string) (_ ops.Aside, isCertain bool) {
	typed = path.Clean(typed)
	if i := slices.IndexFunc(items, func(item ops.Aside) bool { return item.Path == typed }); i >= 0 {
		return items[i], true
	}
	// A folder has the layout of a data directory, so a file in it may end like another item.
	isInside := func(item ops.Aside) bool { return strings.Contains("/"+typed, "/"+item.Path+"/") }

	for _, item := range items {
		switch {
		case !strings.HasSuffix(typed, "/"+item.Path):
		case t.dir == "" && !slices.ContainsFunc(items, isInside):
			return item, false
		case t.dir != "" && fileutil.IsSameFile(typed, filepath.Join(t.dir, item.Path)):
			return item, true
		}
	}
	return ops.Aside{}, false
}
