"""Places, compared with a real Redis."""

from tests.keyspace.oracle import Both

CITIES = "GEOADD g 13.361389 38.115556 Palermo 15.087269 37.502669 Catania 2.35 48.85 Paris -179.9 0 West 179.9 0 East"


def test_geo_positions_and_distances_match_redis(both: Both) -> None:
    both(CITIES, "GEOPOS g Palermo none", "GEOHASH g Palermo Paris none", "GEODIST g Palermo Catania km")
    both("GEODIST g Palermo none", "GEODIST g Palermo Paris", "GEODIST g Palermo Paris yd", "GEOADD g 200 0 x")
    both("GEOADD g NX 1 1 Paris", "GEOADD g XX CH 1 1 Paris", "GEOPOS g Paris", "ZSCORE g Palermo", "GEOPOS none a")


def test_geosearch_and_georadius_match_redis(both: Both) -> None:
    both(CITIES, "GEOSEARCH g FROMLONLAT 15 37 BYRADIUS 200 km ASC WITHDIST WITHHASH WITHCOORD")
    both("GEOSEARCH g FROMMEMBER Palermo BYBOX 400 400 km DESC", "GEOSEARCH g FROMMEMBER none BYRADIUS 1 m")
    both("GEOSEARCH g FROMLONLAT 15 37 BYRADIUS 9000 km ASC COUNT 2")
    # Redis misses what lies on the other side of the date line.
    assert (
        both.ours(b"GEOSEARCH g FROMLONLAT 180 0 BYRADIUS 50 km DESC".split()) == b"*2\r\n$4\r\nEast\r\n$4\r\nWest\r\n"
    )
    both(
        "GEOSEARCH g FROMLONLAT 1 1 ASC DESC ASC",
        "GEOSEARCH g BYRADIUS 1 m ASC DESC",
        "GEOSEARCH none FROMLONLAT 1 1 BYRADIUS 1 m",
    )
    both("GEOSEARCHSTORE near g FROMLONLAT 15 37 BYRADIUS 200 km STOREDIST", "ZRANGE near 0 -1 WITHSCORES")
    both(
        "GEOSEARCH none FROMMEMBER x BYRADIUS 1 m", "GEOSEARCHSTORE near none FROMMEMBER x BYRADIUS 1 m", "EXISTS near"
    )
    both(
        "GEORADIUSBYMEMBER none x 1 m ASC nope",
        "GEORADIUSBYMEMBER none x y z STORE near",
        "GEORADIUSBYMEMBER none x y z",
    )
    both(
        "GEORADIUS g 15 37 200 km WITHDIST ASC",
        "GEORADIUSBYMEMBER g Palermo 200 km",
        "GEORADIUS g 15 37 200 km STORE d",
    )
    both("GEORADIUS_RO g 15 37 200 km STORE d", "GEORADIUS g 15 37 200 km STORE d WITHDIST", "ZRANGE d 0 -1 WITHSCORES")
