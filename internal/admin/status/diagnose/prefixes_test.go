package diagnose

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestRowsHaveAUsefulDepthAndExactSums(t *testing.T) {
	type keys struct {
		format      string
		count, size int
	}
	long := strings.Repeat("x", MaxLength)
	for _, c := range []struct {
		name string
		keys []keys
		want string // ">" for each level of depth, and "$" after a single key
	}{
		{"empty", nil, ""},
		{
			"Kubernetes",
			[]keys{{"/registry/events/ns-a/web.%d", 600, 10}, {"/registry/events/ns-%d/e", 200, 10}, {"/registry/pods/ns-%d/p", 200, 10}},
			"/registry/events/ >/registry/events/ns-a/ /registry/pods/",
		},
		{"hot key", []keys{{"/app/lock", 1, 5000}, {"/app/lock/%d", 100, 1}}, "/app/lock$ /app/lock/"},
		{"equal keys", []keys{{"/blobs/%d", 50, 100}}, "/blobs/"},
		{"colons", []keys{{"app:session:%d", 300, 10}, {"app:seat:%d", 200, 10}}, "app:session: app:seat:"},
		{"dots", []keys{{"com.shop.cart.%d", 300, 10}, {"com.shop.user.%d", 200, 10}}, "com.shop.cart. com.shop.user."},
		{"no separator", []keys{{"user%06d", 300, 10}, {"upload%x", 200, 10}}, "user upload"},
		{"binary", []keys{{"\x01%x", 300, 10}, {"\xff\xfe%x", 400, 10}}, "\xff\xfe \x01"},
		{"whole characters", []keys{{"ключа%d", 300, 10}, {"ключб%d", 300, 10}}, "ключ"},
		{"long keys", []keys{{long + "%d", 300, 10}}, long},
	} {
		sizes, total := map[string]int64{}, 0
		for _, k := range c.keys {
			for i := range k.count {
				key, _, _ := strings.Cut(fmt.Sprintf(k.format, i), "%!")
				sizes[key], total = int64(k.size), total+k.size
			}
		}

		f := NewPrefixFinder(int64(total))
		for _, key := range slices.Sorted(maps.Keys(sizes)) {
			f.Add([]byte(key), Usage{Keys: 1, LiveBytes: sizes[key]})
		}

		var got []string
		for _, r := range f.Rows() {
			got = append(
				got,
				strings.Repeat(">", int(r.Depth))+string(r.Prefix)+map[bool]string{true: "$"}[r.SingleKey],
			)
			var want Usage
			for key, size := range sizes {
				if key == string(r.Prefix) || !r.SingleKey && strings.HasPrefix(key, string(r.Prefix)) {
					want.Add(Usage{Keys: 1, LiveBytes: size})
				}
			}
			if r.Usage != want {
				t.Errorf("%s: %q has %+v, want %+v", c.name, r.Prefix, r.Usage, want)
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestOnlyTheLargestRowsAreKept(t *testing.T) {
	f := NewPrefixFinder(26 * 27 / 2)
	for i := range 26 {
		f.Add([]byte{'a' + byte(i)}, Usage{LiveBytes: int64(i + 1)})
	}
	rows := f.Rows()
	if len(rows) != maxRows || rows[0].LiveBytes != 26 || rows[maxRows-1].LiveBytes != 27-maxRows {
		t.Errorf("got %+v", rows)
	}
}
