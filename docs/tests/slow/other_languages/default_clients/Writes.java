import java.net.URI;
import java.net.http.*;

class Writes {
    public static void main(String[] arguments) throws Exception {
        HttpClient client = HttpClient.newHttpClient();
        for (int number = 0; number < 1000; number++) {
            String body = "{\"type\":\"hold\",\"seat\":\"java" + number + "\",\"seconds\":600}";
            HttpRequest request = HttpRequest.newBuilder(URI.create(System.getenv("URL")))
                .headers("authorization", "Bearer ada-token", "content-type", "application/json")
                .header("idempotency-key", "java" + number)
                .POST(HttpRequest.BodyPublishers.ofString(body))
                .build();
            String output = client.send(request, HttpResponse.BodyHandlers.ofString()).body();
            if (!output.contains("\"held\"")) throw new AssertionError(output);
        }
    }
}
