package bucket

import (
	"fmt"
	"net/url"
	"regexp"
	"strings"
	"sync/atomic"

	"github.com/minio/minio-go/v7"
)

// addressingStyleEnv is the variable that says where a request names the bucket. Its values are
// those of addressing_style in Amazon's tools.
const addressingStyleEnv = "AWS_S3_ADDRESSING_STYLE"

// demandsHost matches the code or message with which a server refuses a bucket's name in the path.
// S3 has no standard code for that.
var demandsHost = regexp.MustCompile(`(?i)path.?style|virtual.?host|SecondLevelDomain|InvalidPathAccess`)

// addressing decides how a request names the bucket: in the path, as HOST/BUCKET, or in the host
// name, as BUCKET.HOST. It never tries BUCKET.HOST on a guess, because that name may belong to
// someone else. It uses it only if the operator asks for it (style), if the server has demanded it
// (demanded), or if the S3 client knows that the provider supports it (the style auto).
type addressing struct {
	style    minio.BucketLookupType
	demanded atomic.Bool
}

func newAddressing() (*addressing, error) {
	switch style := getenv(addressingStyleEnv); strings.ToLower(style) {
	case "", "auto":
		return &addressing{style: minio.BucketLookupAuto}, nil
	case "virtual":
		return &addressing{style: minio.BucketLookupDNS}, nil
	case "path":
		return &addressing{style: minio.BucketLookupPath}, nil
	default:
		return nil, fmt.Errorf("%s is %.40q, and must be auto, virtual or path", addressingStyleEnv, style)
	}
}

// lookup returns the style to use. The S3 client calls it before each request.
func (a *addressing) lookup(url.URL, string) minio.BucketLookupType {
	if a.demanded.Load() {
		return minio.BucketLookupDNS
	}
	return a.style
}

// do makes a call. If the server demands the bucket's name in the host, do repeats the call in that
// style, and all later calls use it too.
func (a *addressing) do(call func() error) error {
	settled := a.style != minio.BucketLookupAuto || a.demanded.Load()
	err := call()
	r := minio.ToErrorResponse(err)
	// Only an error document from the server counts as a demand, and such a document has an
	// XML name.
	if settled || r.XMLName.Local == "" || !demandsHost.MatchString(r.Code+" "+r.Message) {
		return err
	}
	a.demanded.Store(true)
	err = call()
	// An error without an S3 code means that nothing answers at BUCKET.HOST. Go back to the earlier
	// style for the next call.
	if err != nil && minio.ToErrorResponse(err).Code == "" {
		a.demanded.Store(false)
	}
	return err
}
