//go:build manual

package storage

import "flotilla/integration/internal/upstream"

// differences is the whole list, by suite. It holds for both passes.
var differences = map[string][]upstream.Difference{
	"etcd3": {
		skippedResync("allowWatchBookmarks=false"),
		skippedResync("allowWatchBookmarks=true"),
		skippedResync("indexed_field_selector,_allowWatchBookmarks=true"),
	},
	"cacher/delegator": {
		skippedList("false", "test_List_with_limit_at_resource_version_0"),
		skippedList("false", "test_List_with_limit_at_resource_version_0_match=NotOlderThan"),
		skippedList("true", "test_List_with_limit_at_resource_version_0"),
		skippedList("true", "test_List_with_limit_at_resource_version_0_match=NotOlderThan"),
	},
}

func skippedList(fromSnapshot, name string) upstream.Difference {
	return upstream.Difference{
		Tests:    []string{"TestLists"},
		Subtests: "^ListFromCacheSnapshot=" + fromSnapshot + "/List/" + name + "$",
		Outcome:  upstream.Skip,
		Why:      "Kubernetes skips it for the watch cache, whatever the store",
	}
}

func skippedResync(options string) upstream.Difference {
	return upstream.Difference{
		Tests:    []string{"TestWatch"},
		Subtests: "^WatchResync/compact=0/" + options + ",_sendInitialEvents=true,_RV=beforeResync$",
		Outcome:  upstream.Skip,
		Says:     "scenario not supported",
		Why:      "Kubernetes skips it without the watch cache, whatever the store",
	}
}
