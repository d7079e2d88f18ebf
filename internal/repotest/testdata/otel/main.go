// Otel describes its service as the documentation of OpenTelemetry does. That fails unless the SDK
// has the same version of the semantic conventions.
package main

import (
	"log"

	"go.opentelemetry.io/otel/sdk/resource"
	semconv "go.opentelemetry.io/otel/semconv/v1.40.0"
)

func main() {
	service := resource.NewWithAttributes(semconv.SchemaURL, semconv.ServiceName("ledger"))
	if _, err := resource.Merge(resource.Default(), service); err != nil {
		log.Fatal(err)
	}
}
