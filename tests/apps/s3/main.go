// The AWS SDK for Go with its default addressing. Arguments: endpoint, bucket, key id, secret.
package main

import (
	"context"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func expect[T comparable](subject string, got, wanted T) {
	if got != wanted {
		log.Fatalf("%s: got %v, wanted %v", subject, got, wanted)
	}
}

// dial stands for a wildcard record in DNS, and fails unless the SDK puts the bucket into the host name.
func dial(ctx context.Context, network, address string) (net.Conn, error) {
	label, _, _ := strings.Cut(address, ".")
	expect("first label of the host", label, os.Args[2])
	_, port, _ := strings.Cut(address, ":")
	return new(net.Dialer).DialContext(ctx, network, "127.0.0.1:"+port)
}

func credentials(context.Context) (aws.Credentials, error) {
	return aws.Credentials{AccessKeyID: os.Args[3], SecretAccessKey: os.Args[4]}, nil
}

func main() {
	client := s3.New(s3.Options{
		BaseEndpoint: &os.Args[1],
		Region:       "us-east-1",
		Credentials:  aws.CredentialsProviderFunc(credentials),
		HTTPClient:   &http.Client{Transport: &http.Transport{DialContext: dial}},
		// The defaults of the SDK's configuration loader, which is left out because it also searches for credentials.
		RequestChecksumCalculation: aws.RequestChecksumCalculationWhenSupported,
		ResponseChecksumValidation: aws.ResponseChecksumValidationWhenSupported,
	})
	ctx := context.Background()
	bucket := &os.Args[2]
	photo := aws.String("photo")
	must(client.PutObject(ctx, &s3.PutObjectInput{
		Bucket: bucket, Key: photo, Body: strings.NewReader("a photo"), Tagging: aws.String("kind=cat"),
	}))
	tags := must(client.GetObjectTagging(ctx, &s3.GetObjectTaggingInput{Bucket: bucket, Key: photo}))
	expect("tag", *tags.TagSet[0].Value, "cat")
	must(client.CopyObject(ctx, &s3.CopyObjectInput{
		Bucket: bucket, Key: aws.String("a b+ü/copy"), CopySource: aws.String(*bucket + "/photo"),
	}))
	must(client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: bucket, Key: aws.String("archive/old")}))

	large := aws.String("large")
	upload := must(client.CreateMultipartUpload(ctx, &s3.CreateMultipartUploadInput{Bucket: bucket, Key: large}))
	var completed types.CompletedMultipartUpload
	for index, text := range []string{"first", "second"} {
		number := aws.Int32(int32(index + 1))
		part := must(client.UploadPart(ctx, &s3.UploadPartInput{
			Bucket: bucket, Key: large, UploadId: upload.UploadId, PartNumber: number, Body: strings.NewReader(text),
		}))
		completed.Parts = append(completed.Parts, types.CompletedPart{PartNumber: number, ETag: part.ETag})
	}
	must(client.CompleteMultipartUpload(ctx, &s3.CompleteMultipartUploadInput{
		Bucket: bucket, Key: large, UploadId: upload.UploadId, MultipartUpload: &completed,
	}))
	part := must(client.GetObject(ctx, &s3.GetObjectInput{Bucket: bucket, Key: large, PartNumber: aws.Int32(2)}))
	expect("part 2", string(must(io.ReadAll(part.Body))), "second")
	attributes := must(client.GetObjectAttributes(ctx, &s3.GetObjectAttributesInput{
		Bucket: bucket, Key: large, ObjectAttributes: []types.ObjectAttributes{"ETag", "ObjectParts"},
	}))
	expect("parts", *attributes.ObjectParts.TotalPartsCount, 2)
	expect("objects", len(must(client.ListObjectsV2(ctx, &s3.ListObjectsV2Input{Bucket: bucket})).Contents), 3)
	expect("versions", len(must(client.ListObjectVersions(ctx, &s3.ListObjectVersionsInput{Bucket: bucket})).Versions), 3)
}
