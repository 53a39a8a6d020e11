package bucket

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"io"
	"time"

	"github.com/minio/minio-go/v7"
)

const (
	// partBytes is the size of the parts of a large object. An upload reads and sends one part at a
	// time. s3.partBytes and s3.abortTimeout are copies of these constants.
	partBytes = 32 << 20
	// maxParts is S3's limit on the parts of one object. So an object may have up to 312 GiB.
	maxParts = 10_000
	// abortTimeout bounds the request that aborts a failed upload. That request is made even if
	// Put's context has ended.
	abortTimeout = 3 * time.Second
)

// putOptions turns off the SHA-256 of the content, because each request carries an MD5 instead. The
// server checks the MD5, and buckets with object lock demand it.
var putOptions = minio.PutObjectOptions{DisableContentSha256: true, ContentType: "application/octet-stream"}

func md5Of(content []byte) string {
	sum := md5.Sum(content)
	return base64.StdEncoding.EncodeToString(sum[:])
}

// Put uploads the content of r as the object key. An object of less than partBytes takes a single
// request, and a larger one is sent in parts, as a multipart upload. Each request goes through
// b.do, which repeats it while the server is throttling. explain adds the server's error code to
// an error.
//
// minio, the S3 client, could split the object itself, but that has three drawbacks:
//   - It refuses to do so for Google's endpoint.
//   - It mistakes io.ErrUnexpectedEOF from r for the end of the object.
//   - It may go on for a minute after its context has ended.
//
// If a multipart upload fails, Put aborts it. If that fails too, or the process dies, the parts
// stay at the server. No listing of objects shows them. A lifecycle rule of the bucket can
// remove them.
func (b *s3) Put(ctx context.Context, key string, r io.Reader) error {
	core, key := minio.Core{Client: b.client}, b.prefix+key
	part, err := io.ReadAll(io.LimitReader(r, b.partBytes))
	if err != nil {
		return err
	}
	if size := int64(len(part)); size < b.partBytes {
		return explain(b.do(ctx, func() error {
			_, err := core.PutObject(ctx, b.name, key, bytes.NewReader(part), size, md5Of(part), "", putOptions)
			return err
		}))
	}

	return b.putMultipart(ctx, key, part, r)
}

// putMultipart uploads an object in parts: first part, which Put has already read, and then
// everything in rest. key includes the bucket's prefix. If the upload fails, it is aborted.
func (b *s3) putMultipart(ctx context.Context, key string, part []byte, rest io.Reader) error {
	core := minio.Core{Client: b.client}
	var upload string
	err := b.do(ctx, func() (err error) {
		upload, err = core.NewMultipartUpload(ctx, b.name, key, putOptions)
		return err
	})
	if err != nil {
		return explain(err)
	}

	err = b.putParts(ctx, key, upload, part, rest)
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), b.abortTimeout)
		defer cancel()
		// The upload's own error is the more useful one.
		_ = core.AbortMultipartUpload(ctx, b.name, key, upload)
	}
	return explain(err)
}

// putParts sends part, which Put has already read, and then everything in rest. It then completes
// the multipart upload whose id is upload.
func (b *s3) putParts(ctx context.Context, key, upload string, part []byte, rest io.Reader) error {
	core := minio.Core{Client: b.client}
	var sent []minio.CompletePart
	for len(part) > 0 {
		if len(sent) == maxParts {
			return fmt.Errorf("an object of S3 cannot have more than %d bytes", maxParts*b.partBytes)
		}
		number := len(sent) + 1
		options := minio.PutObjectPartOptions{Md5Base64: md5Of(part), DisableContentSha256: true}
		var result minio.ObjectPart
		err := b.do(ctx, func() (err error) {
			content := bytes.NewReader(part)
			result, err = core.PutObjectPart(ctx, b.name, key, upload, number, content, content.Size(), options)
			return err
		})
		if err != nil {
			return err
		}
		sent = append(sent, minio.CompletePart{PartNumber: number, ETag: result.ETag})
		part, err = io.ReadAll(io.LimitReader(rest, b.partBytes))
		if err != nil {
			return err
		}
	}
	return b.do(ctx, func() error {
		_, err := core.CompleteMultipartUpload(ctx, b.name, key, upload, sent, minio.PutObjectOptions{})
		return err
	})
}
