// Package s3 provides a [blob.Source] for a bucket in Amazon S3, or in an object store with its API, such as MinIO.
//
//	files := blob.New("files", s3.New(client, "my-bucket", "public/"), &blob.Options{Node: node})
//
// The client is an S3 client of the AWS SDK for Go v2. It has the endpoint and the credentials, signs the requests, and
// retries them. The cache's own retries come on top of the client's.
package s3

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	awsmiddleware "github.com/aws/aws-sdk-go-v2/aws/middleware"
	awss3 "github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"
	"github.com/peercache/peercache/blob"
	"github.com/peercache/peercache/blob/internal/policy"
)

// A Client is the part of the SDK's [*awss3.Client] that a source uses.
type Client interface {
	GetObject(ctx context.Context, in *awss3.GetObjectInput, opts ...func(*awss3.Options)) (*awss3.GetObjectOutput, error)
}

// New returns a source of the objects of a bucket. The key of a file is prefix followed by its name, so end the prefix
// of a directory with a slash. The version of a file is its ETag. New panics if client is nil or bucket is empty.
//
// Names follow the rules of [blob.FS]. So no name leaves the prefix, even if a proxy or the store resolves "..".
//
// The client needs the permission s3:GetObject. Give it s3:ListBucket too: otherwise S3 refuses access to a missing
// key, and the error is [fs.ErrPermission] instead of [fs.ErrNotExist]. If the store rejects the client's key,
// signature or token, the error matches neither of the two, and the handlers answer 502. The same happens if the client
// cannot get its credentials, as when STS refuses its role.
//
// Size the client's pool of idle connections as for [blob.HTTP].
//
// The source is a [blob.SmallFileSource].
func New(client Client, bucket, prefix string) blob.Source {
	if client == nil || bucket == "" {
		panic("s3: New needs a client and the name of a bucket")
	}
	return &source{client: client, bucket: bucket, prefix: prefix}
}

type source struct {
	client         Client
	bucket, prefix string
}

var _ blob.SmallFileSource = (*source)(nil)

// errNoSuchRange is the answer to any range of an empty object.
var errNoSuchRange = errors.New("s3: the object does not have the range")

// Stat does not use HeadObject, whose errors do not tell a missing bucket from a missing key.
func (s *source) Stat(ctx context.Context, name string) (blob.Info, error) {
	info, _, err := s.StatAndRead(ctx, name, 1)
	return info, err
}

func (s *source) StatAndRead(ctx context.Context, name string, limit int64) (blob.Info, []byte, error) {
	out, err := s.get(ctx, name, &awss3.GetObjectInput{Range: byteRange(0, limit)})
	if errors.Is(err, errNoSuchRange) {
		out, err = s.get(ctx, name, new(awss3.GetObjectInput))
	}
	if err != nil {
		return blob.Info{}, nil, err
	}
	defer out.Body.Close()
	info := blob.Info{
		Version: aws.ToString(out.ETag), ModTime: aws.ToTime(out.LastModified),
		ContentType: aws.ToString(out.ContentType), ContentEncoding: aws.ToString(out.ContentEncoding),
		ContentDisposition: aws.ToString(out.ContentDisposition), ContentLanguage: aws.ToString(out.ContentLanguage),
		CacheControl: aws.ToString(out.CacheControl),
	}
	if info.Size, err = sizeOf(out, 0); err != nil {
		return blob.Info{}, nil, err
	}
	if info.Version == "" {
		return blob.Info{}, nil, fmt.Errorf("s3: the store sends no ETag, so versions could be mixed: %w", errors.ErrUnsupported)
	}
	if resp, ok := awsmiddleware.GetRawResponse(out.ResultMetadata).(*smithyhttp.Response); ok {
		policy.Report(ctx, resp.Header)
	}
	content, err := io.ReadAll(io.LimitReader(out.Body, limit)) // also of a large object, so that the connection is kept
	switch {
	case info.Size > limit:
		return info, nil, nil
	case err != nil:
		return blob.Info{}, nil, fmt.Errorf("s3: %w", err)
	}
	return info, content, nil
}

func (s *source) ReadRange(ctx context.Context, name, version string, offset, length int64) (io.ReadCloser, error) {
	out, err := s.get(ctx, name, &awss3.GetObjectInput{Range: byteRange(offset, length), IfMatch: &version})
	if errors.Is(err, errNoSuchRange) {
		return nil, blob.ErrChanged
	}
	if err != nil {
		return nil, err
	}
	if aws.ToString(out.ETag) != version { // some stores ignore If-Match
		err = blob.ErrChanged
	} else {
		_, err = sizeOf(out, offset)
	}
	if err != nil {
		out.Body.Close()
		return nil, err
	}
	return out.Body, nil
}

// get completes a request and sends it. Its errors wrap those that package blob knows.
func (s *source) get(ctx context.Context, name string, in *awss3.GetObjectInput) (*awss3.GetObjectOutput, error) {
	if !fs.ValidPath(name) || name == "." || strings.ContainsAny(name, "\\\x00") {
		return nil, fs.ErrNotExist
	}
	in.Bucket, in.Key = &s.bucket, aws.String(s.prefix+name)
	out, err := s.client.GetObject(ctx, in, withoutChecksumLog)
	if err == nil {
		return out, nil
	}
	if meaning := meaningOf(err); meaning != nil {
		return nil, fmt.Errorf("s3: %w: %w", meaning, err)
	}
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		// The error is about a file of the client, such as its token. Wrapped, it would turn every object into a 404 or 403.
		return nil, errors.New("s3: " + err.Error())
	}
	return nil, fmt.Errorf("s3: %w", withRetryAfter(err))
}

// withoutChecksumLog keeps the SDK from logging a line for each chunk: stores send no checksum for a range.
func withoutChecksumLog(o *awss3.Options) { o.DisableLogOutputChecksumValidationSkipped = true }

// meaningOf returns the sentinel for an error of the SDK, or nil. A missing bucket is a mistake in the set-up, and not a
// missing file. So are credentials that the store does not accept, although their status is that of a forbidden file.
func meaningOf(err error) error {
	if isOfOtherOperation(err) {
		return nil
	}
	if refused, ok := errors.AsType[smithy.APIError](err); ok {
		switch refused.ErrorCode() {
		case "NoSuchKey", "NotFound", "KeyTooLongError", "InvalidObjectName", "XMinioInvalidObjectName", "XMinioInvalidResourceName":
			return fs.ErrNotExist
		case "InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken", "InvalidToken", "InvalidTokenId", "RequestTimeTooSkewed":
			return nil
		}
	}
	var response interface{ HTTPStatusCode() int }
	if !errors.As(err, &response) {
		return nil
	}
	switch response.HTTPStatusCode() {
	case http.StatusForbidden: // not 401, by which Cloudflare R2 rejects the credentials
		return fs.ErrPermission
	case http.StatusPreconditionFailed:
		return blob.ErrChanged
	case http.StatusRequestedRangeNotSatisfiable:
		return errNoSuchRange
	}
	return nil
}

// isOfOtherOperation reports whether the SDK has failed in a request that it makes on its own, such as to STS for credentials.
// The code and the status of that response say nothing about the object.
func isOfOtherOperation(err error) bool {
	failed, ok := errors.AsType[*smithy.OperationError](err)
	return ok && (failed.OperationName != "GetObject" || isOfOtherOperation(failed.Err))
}

func byteRange(offset, length int64) *string {
	return aws.String(fmt.Sprintf("bytes=%d-%d", offset, offset+length-1))
}

// sizeOf returns the size of an object, and an error unless the body of the response begins at offset.
func sizeOf(out *awss3.GetObjectOutput, offset int64) (int64, error) {
	if out.ContentRange == nil && out.ContentLength != nil && offset == 0 {
		return *out.ContentLength, nil
	}
	var first, last, size int64
	got := aws.ToString(out.ContentRange)
	if _, err := fmt.Sscanf(got, "bytes %d-%d/%d", &first, &last, &size); err != nil || first != offset {
		return 0, fmt.Errorf("s3: the store sent the range %q, want one at offset %d: %w", got, offset, errors.ErrUnsupported)
	}
	return size, nil
}
