// Connections that fail after 8 s of silence, in either direction. Java's sockets have no timeout for writing.
import java.io.*;
import java.net.*;
import java.util.concurrent.*;
import javax.net.ssl.SSLSocketFactory;
import redis.clients.jedis.*;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.util.JedisURIHelper;

public class Connections {
    private static final int SILENCE_MS = 8000, PIECE_BYTES = 64 * 1024;

    public static JedisPooled pool(String url) {
        if (url.startsWith("unix:")) throw new IllegalArgumentException("Jedis cannot use a Unix socket: add a login without --socket");
        var uri = parse(url);
        var config = DefaultJedisClientConfig.builder().blockingSocketTimeoutMillis(SILENCE_MS).database(JedisURIHelper.getDBIndex(uri))
            .user(JedisURIHelper.getUser(uri)).password(JedisURIHelper.getPassword(uri)).build();
        return new JedisPooled(new ConnectionFactory(() -> open(uri), config));
    }

    private static URI parse(String url) {
        try {
            if (url.matches("rediss?://.*")) return new URI(url);
        } catch (URISyntaxException error) { // it quotes the URL, with its password
        }
        throw new IllegalArgumentException("this example needs a valid redis:// or rediss:// URL");
    }

    private static Socket open(URI uri) {
        var socket = new LimitedSocket();
        int port = uri.getPort() < 0 ? 6379 : uri.getPort();
        try {
            socket.setSendBufferSize(2 * PIECE_BYTES); // the wait for the reply begins while this buffer drains
            socket.setTcpNoDelay(true);
            socket.setSoLinger(true, 0); // closing discards what is unsent
            socket.setSoTimeout(SILENCE_MS);
            socket.connect(new InetSocketAddress(uri.getHost(), port), SILENCE_MS);
            if (!JedisURIHelper.isRedisSSLScheme(uri)) return socket;
            return ((SSLSocketFactory) SSLSocketFactory.getDefault()).createSocket(socket, uri.getHost(), port, true);
        } catch (IOException error) {
            socket.abort();
            throw new JedisConnectionException("cannot connect to Redis: " + error, error);
        }
    }

    private static class LimitedSocket extends Socket {
        void abort() {
            try {
                close();
            } catch (IOException error) { // it is unusable either way
            }
        }

        public OutputStream getOutputStream() throws IOException {
            return new FilterOutputStream(super.getOutputStream()) {
                public void write(byte[] data, int start, int length) throws IOException {
                    for (int sent = 0; sent < length; sent += PIECE_BYTES) {
                        var written = new CompletableFuture<Boolean>().completeOnTimeout(false, SILENCE_MS, TimeUnit.MILLISECONDS);
                        written.thenAccept(inTime -> { if (!inTime) abort(); });
                        out.write(data, start + sent, Math.min(PIECE_BYTES, length - sent));
                        written.complete(true);
                    }
                }
            };
        }
    }
}
