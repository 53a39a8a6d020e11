package bucket_test

import (
	"testing"

	"flotilla/server/backup/bucket"
)

func TestSpellingsOfALocation(t *testing.T) {
	// Each row is one location, and has pairs of a URL and an endpoint.
	locations := [][][2]string{
		{{""}},
		{{"/a/b"}, {"/a/b/"}, {"//a/./b"}, {"/a/c/../b"}},
		{{"/a/B"}},
		{{"s3://b/p"}, {"S3://b//p/"}, {"s3://b/p", "https://s3.amazonaws.com/"}},
		{{"s3://b"}, {"s3://b/"}},
		{{"s3://b/p", "https://s3.test"}, {"s3://b/p/", "HTTPS://S3.test:443/"}},
		{{"s3://b/p", "http://s3.test"}, {"s3://b/p", "http://s3.test:80"}},
		{{"s3://b/p", "http://s3.test:443"}},
		// S3 does not resolve the names in a key.
		{{"s3://b/q/../p"}},
	}
	rowOf := map[string]int{}
	for row, spellings := range locations {
		for _, s := range spellings {
			location := bucket.Location{URL: s[0], Endpoint: s[1]}.Canonical()
			if other, seen := rowOf[location]; seen && other != row {
				t.Errorf("%q is taken for %q", s, locations[other][0])
			}
			rowOf[location] = row
		}
		if len(rowOf) != row+1 {
			t.Fatalf("%q are not one location: %v", spellings, rowOf)
		}
	}
}
