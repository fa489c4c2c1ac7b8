from rafthttp.features.cache.handles import AsyncCache as AsyncCache
from rafthttp.features.cache.handles import Cache as Cache
