package rmbpeer;

import org.apache.commons.pool2.BasePooledObjectFactory;
import org.apache.commons.pool2.PooledObject;
import org.apache.commons.pool2.impl.DefaultPooledObject;
import redis.clients.jedis.Connection;
import redis.clients.jedis.exceptions.JedisException;

/** Makes the connections of a pool. Jedis's own factory does not load without SLF4J. */
final class PooledConnections extends BasePooledObjectFactory<Connection> {
  private final Connector connector;

  PooledConnections(Connector connector) {
    this.connector = connector;
  }

  @Override
  public Connection create() {
    return connector.connect();
  }

  @Override
  public PooledObject<Connection> wrap(Connection connection) {
    return new DefaultPooledObject<>(connection);
  }

  @Override
  public boolean validateObject(PooledObject<Connection> pooled) {
    try {
      return pooled.getObject().isConnected() && pooled.getObject().ping();
    } catch (JedisException broken) {
      return false;
    }
  }

  @Override
  public void destroyObject(PooledObject<Connection> pooled) {
    try {
      pooled.getObject().disconnect();
    } catch (JedisException error) {
      Log.CLIENT.debug("a pool's connection broke while it closed: " + error.getMessage());
    }
  }
}
