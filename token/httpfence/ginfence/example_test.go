package ginfence_test

import (
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"

	"github.com/gin-gonic/gin"

	"github.com/palisade-go/palisade/token/httpfence"
	"github.com/palisade-go/palisade/token/httpfence/ginfence"
)

func ExampleMiddleware() {
	resource, err := httpfence.ByPath("/documents/")
	if err != nil {
		log.Fatal(err)
	}
	store := &httpfence.MemoryStore{} // in production, use httpfence.OpenDiskStore
	guard, err := httpfence.New(store, httpfence.Config{Resource: resource})
	if err != nil {
		log.Fatal(err)
	}

	router := gin.New()
	router.Use(gin.Recovery())
	documents := router.Group("/documents", ginfence.Middleware(guard))
	documents.PUT("/:id", func(c *gin.Context) { c.Status(http.StatusNoContent) })

	for _, token := range []string{"5", "4"} {
		request := httptest.NewRequest(http.MethodPut, "/documents/7", nil)
		request.Header.Set(httpfence.TokenHeader, token)
		response := httptest.NewRecorder()
		router.ServeHTTP(response, request)
		fmt.Println("token", token, "gets status", response.Code)
	}
	// Output:
	// token 5 gets status 204
	// token 4 gets status 412
}
