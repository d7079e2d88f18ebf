package s3store_test

import (
	"context"
	"io"
	"log"
	"os"
	"time"

	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/objectfence"
	"github.com/palisade-go/palisade/token/objectfence/s3store"
)

// Stream standard input to S3 in a fenced write, delete the old versions and copy the content to
// standard output. The region, credentials and endpoint come from the standard AWS configuration.
func Example() {
	lease := token.Write{Resource: "report", Token: 33} // in a real program, from Acquire
	if err := replaceReport(context.Background(), "my-bucket", lease); err != nil {
		log.Fatal(err)
	}
}

func replaceReport(ctx context.Context, bucket string, lease token.Lease) error {
	cfg, err := config.LoadDefaultConfig(ctx)
	if err != nil {
		return err
	}
	client := s3.NewFromConfig(cfg, func(o *s3.Options) { o.UsePathStyle = cfg.BaseEndpoint != nil })
	store, err := s3store.New(client, bucket, "reports")
	if err != nil {
		return err
	}
	// The SDK has no time limit of its own.
	ctx, cancel := context.WithTimeout(ctx, time.Hour)
	defer cancel()
	guard, err := objectfence.New(objectfence.Config{Store: store})
	if err != nil {
		return err
	}

	receipt, err := guard.Put(ctx, lease, os.Stdin)
	if err != nil {
		return err
	}
	deleted, err := guard.DeleteUnreferenced(ctx, "report")
	if err != nil {
		return err
	}
	pruned, err := guard.PruneReceiptsOf(ctx, "report", 90*24*time.Hour)
	if err != nil {
		return err
	}
	log.Printf("wrote content with SHA-256 %s; deleted %d old versions and %d receipts", receipt.Value, deleted, pruned)

	r, err := guard.Open(ctx, "report")
	if err != nil {
		return err
	}
	defer r.Close()
	_, err = io.Copy(os.Stdout, r)
	return err
}
