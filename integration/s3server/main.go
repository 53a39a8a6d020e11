// Command s3server is the server of S3 that the scripts for the packages and the chart back up to.
// It keeps the bucket "backups" in memory, and prints its address.
//
//	s3server [-days N] [-page-time DURATION] [-latency DURATION] ADDRESS CERTIFICATE KEY
//
// It is as restrictive as the strictest providers. It speaks only TLS and deletes only one key at a
// time. Unless it is called by its IP address, it demands the bucket's name in the host. It wants
// the key id "trial", and checks no signatures.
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
	// If any flag is set, imitate a bucket that is slow or has a long history.
	if young := s3; age != (s3age.Age{}) {
		s3 = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { age.Serve(w, r, young) })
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
			refuse(http.StatusNotImplemented, "NotImplemented")
		case ip.IsValid():
			s3.ServeHTTP(w, r)
		case strings.HasPrefix(r.Host, bucket+"."):
			r.URL.Path = "/" + bucket + r.URL.Path
			s3.ServeHTTP(w, r)
		default:
			refuse(http.StatusForbidden, "PathStyleDomainForbidden")
		}
	}
}
