// Command s3server is a fake S3 server. The scripts that test the release packages and the Helm
// chart use it as the destination of backups. It keeps one bucket, "backups", in memory, and prints
// its address.
//
//	s3server [-days N] [-page-time DURATION] [-latency DURATION] ADDRESS CERTIFICATE KEY
//
// It is as restrictive as the strictest providers:
//
//   - It speaks only TLS.
//   - It refuses to delete several keys in one request.
//   - It demands the bucket's name in the host name and not in the path, unless it is called by its
//     IP address.
//
// It accepts only the access key id "trial", but checks no signatures. The flags make it imitate an
// old or slow bucket: -days adds that many days of made-up objects to the listings, and the other
// two add delays.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/netip"
	"strings"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"flotilla/internal/testutil/s3age"
)

const bucket = "backups"

func main() {
	var age s3age.Age
	flag.IntVar(&age.Days, "days", 0, "days of history to list in the folder of each keyspace")
	flag.DurationVar(&age.PageTime, "page-time", 0, "time that a page of a listing takes")
	flag.DurationVar(&age.Latency, "latency", 0, "time that any other request takes")
	flag.Parse()
	log.Fatal(run(age, flag.Args()))
}

func run(age s3age.Age, args []string) error {
	if len(args) != 3 {
		return errors.New("usage: s3server ADDRESS CERTIFICATE KEY")
	}
	backend := s3mem.New()
	if err := backend.CreateBucket(bucket); err != nil {
		return err
	}
	l, err := net.Listen("tcp", args[0])
	if err != nil {
		return err
	}
	fmt.Println(l.Addr())
	s3 := gofakes3.New(backend).Server()
	// If any flag is set, put age.Serve in front of the server, to add the made-up objects and
	// the delays.
	if plain := s3; age != (s3age.Age{}) {
		s3 = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { age.Serve(w, r, plain) })
	}
	return http.ServeTLS(l, restrict(s3), args[1], args[2])
}

// restrict refuses the requests that a strict provider would refuse, and passes the others to s3.
func restrict(s3 http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		refuse := func(status int, code string) {
			// Read the body first, or the client may see a broken connection instead of the
			// refusal.
			_, _ = io.Copy(io.Discard, r.Body)
			w.WriteHeader(status)
			fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
		}
		switch ip, _ := netip.ParseAddrPort(r.Host); {
		case !strings.Contains(r.Header.Get("Authorization"), "Credential=trial/"):
			refuse(http.StatusForbidden, "InvalidAccessKeyId")
		case r.URL.Query().Has("delete"):
			// This is DeleteObjects, which deletes several keys.
			refuse(http.StatusNotImplemented, "NotImplemented")
		case ip.IsValid():
			s3.ServeHTTP(w, r)
		case strings.HasPrefix(r.Host, bucket+"."):
			// The fake server expects the bucket's name in the path, so move it there.
			r.URL.Path = "/" + bucket + r.URL.Path
			s3.ServeHTTP(w, r)
		default:
			refuse(http.StatusForbidden, "PathStyleDomainForbidden")
		}
	}
}
