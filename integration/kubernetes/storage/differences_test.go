//go:build manual

package storage

import "flotilla/integration/internal/upstream"

// differences is the whole list, by suite. It holds for both passes.
var differences = map[string][]upstream.Difference{
	"cacher": {
		{
			Tests:    []string{"TestLists"},
			Subtests: `/List/test_List_with_limit_at_resource_version_0(_match=NotOlderThan)?$`,
			Outcome:  upstream.Skip,
			Why:      "Kubernetes skips these for the watch cache, whatever the store",
		},
	},
}
