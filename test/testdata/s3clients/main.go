// Command s3clients makes round trips with the Go SDK's transfer manager, in its default settings. It is a module of
// its own, so that Unum does not depend on these packages.
//
// Usage: s3clients ENDPOINT BUCKET DIRECTORY COPY
package main

import (
	"bytes"
	"context"
	"io"
	"io/fs"
	"log"
	"os"
	"path/filepath"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/feature/s3/transfermanager"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

func main() {
	ctx, endpoint, bucket, from, to := context.Background(), &os.Args[1], &os.Args[2], os.Args[3], os.Args[4]
	// The checksum settings are the defaults of package config, which would also look for other credentials.
	manager := transfermanager.New(s3.New(s3.Options{Region: "us-east-1", BaseEndpoint: endpoint,
		RequestChecksumCalculation: aws.RequestChecksumCalculationWhenSupported,
		ResponseChecksumValidation: aws.ResponseChecksumValidationWhenSupported,
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: os.Getenv("AWS_ACCESS_KEY_ID"), SecretAccessKey: os.Getenv("AWS_SECRET_ACCESS_KEY")}, nil
		})}))
	must(manager.UploadDirectory(ctx, &transfermanager.UploadDirectoryInput{Bucket: bucket, Source: &from, Recursive: new(true)}))
	must(manager.DownloadDirectory(ctx, &transfermanager.DownloadDirectoryInput{Bucket: bucket, Destination: &to}))
	must(0, fs.WalkDir(os.DirFS(to), ".", func(key string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		stream := must(manager.GetObject(ctx, &transfermanager.GetObjectInput{Bucket: bucket, Key: &key})).Body
		if !bytes.Equal(must(io.ReadAll(stream)), must(os.ReadFile(filepath.Join(to, key)))) {
			log.Fatalf("the stream of %s differs from its download", key)
		}
		return nil
	}))
}
