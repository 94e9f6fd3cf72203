package rmbpeer;

import java.io.FilterInputStream;
import java.io.FilterOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.Socket;
import java.net.SocketTimeoutException;
import java.util.concurrent.CompletableFuture;
import redis.clients.jedis.util.IOUtils;

/** Closes a socket that makes no progress. Java has a timeout only for reading from TCP. */
final class Silence {
  static final int LIMIT_MS = 8000;
  static final int PIECE_BYTES = 64 * 1024;

  private Silence() {}

  static Socket tcpSocket() {
    return new Socket() {
      @Override
      public OutputStream getOutputStream() throws IOException {
        return limit(super.getOutputStream(), this);
      }

      @Override
      public InputStream getInputStream() throws IOException {
        return closeAtTimeout(super.getInputStream(), this);
      }
    };
  }

  static OutputStream limit(OutputStream output, Socket socket) {
    return new FilterOutputStream(output) {
      @Override
      public void write(byte[] data, int start, int length) throws IOException {
        for (int sent = 0; sent < length; sent += PIECE_BYTES) {
          var done = watch(socket);
          out.write(data, start + sent, Math.min(PIECE_BYTES, length - sent));
          done.complete(null);
        }
      }
    };
  }

  static InputStream limit(InputStream input, Socket socket) {
    return new FilterInputStream(input) {
      @Override
      public int read(byte[] data, int start, int length) throws IOException {
        var done = watch(socket);
        int count = in.read(data, start, length);
        done.complete(null);
        return count;
      }
    };
  }

  /** Closing a TLS socket would otherwise wait for the silent server once more. */
  private static InputStream closeAtTimeout(InputStream input, Socket socket) {
    return new FilterInputStream(input) {
      @Override
      public int read(byte[] data, int start, int length) throws IOException {
        try {
          return in.read(data, start, length);
        } catch (SocketTimeoutException error) {
          socket.close();
          throw error;
        }
      }
    };
  }

  private static CompletableFuture<Void> watch(Socket socket) {
    var done = new CompletableFuture<Void>();
    Threads.unlessDone(done, LIMIT_MS, () -> IOUtils.closeQuietly(socket));
    return done;
  }
}
