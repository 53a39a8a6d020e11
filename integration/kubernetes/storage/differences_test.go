//go:build manual

package storage

import "flotilla/integration/internal/upstream"

// differences is the whole list, by suite. It holds for both passes.
var differences = map[string][]upstream.Difference{
	"cacher": {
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
