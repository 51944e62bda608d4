package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
)

func main() {
	for number := 0; number < 1000; number++ {
		body := fmt.Sprintf(`{"type":"hold","seat":"go%d","seconds":600}`, number)
		request, _ := http.NewRequest("POST", os.Getenv("URL"), strings.NewReader(body))
		request.Header.Set("authorization", "Bearer ada-token")
		request.Header.Set("content-type", "application/json")
		request.Header.Set("idempotency-key", fmt.Sprint("go", number))
		response, failure := http.DefaultClient.Do(request)
		if failure != nil {
			panic(failure)
		}
		output, _ := io.ReadAll(response.Body)
		response.Body.Close()
		if !strings.Contains(string(output), `"held"`) {
			panic(string(output))
		}
	}
}
